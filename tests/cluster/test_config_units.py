"""Configs with units."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.config_units import in_words, plain_number, plain_rate
from nebula.cluster.configs import BadConfig

TIER = "quick"


class UnitTests(SynchronousTestCase):
    """Parsing and formatting values with units."""

    def test_written(self) -> None:
        """If this fails, `retention.ms=3d` is refused, or 1g becomes a gram of something else."""
        for name, text, plain in (
            ("retention.ms", "3d", "259200000"),
            ("retention.ms", "90 s", "90000"),
            ("segment.bytes", "1G", "1073741824"),
            ("retention.ms", "2D", "172800000"),
            ("segment.bytes", "1t", "1099511627776"),
            ("retention.ms", "-1", "-1"),
            ("cleanup.policy", "3d", "3d"),
            ("min.cleanable.dirty.ratio", "0.5", "0.5"),
        ):
            self.assertEqual(plain_number(name, text), plain)

    def test_read(self) -> None:
        """If this failed, users would have to count the zeros of 604800000, or a rounded size would look exact."""
        for name, value, words in (
            ("retention.ms", "604800000", "7 days"),
            ("segment.ms", "86400000", "1 day"),
            ("retention.ms", "5400000", "90 minutes"),
            ("segment.bytes", "8388608", "8 MiB"),
            ("max.message.bytes", "1048588", ""),
            ("retention.bytes", "-1", "no limit"),
            ("flush.ms", "9223372036854775807", "no limit"),
            ("min.compaction.lag.ms", "0", ""),
            ("compression.gzip.level", "-1", ""),
            ("cleanup.policy", "delete", ""),
            ("leader.replication.throttled.replicas", None, ""),
        ):
            self.assertEqual(in_words(name, value), words, name)

    def test_wrong_units(self) -> None:
        """If this fails, `3M` deletes after three minutes what was to stay for months;
        or a message does not say which units there are."""
        for name, text in (
            ("retention.ms", "3M"),
            ("retention.ms", "1.5h"),
            ("retention.ms", "7 days"),
            ("retention.ms", "90min"),
            ("retention.ms", "1g"),
            ("retention.ms", ""),
            ("segment.bytes", "10MB"),
            ("segment.bytes", "1.000"),
            ("segment.bytes", "3d"),
        ):
            with self.assertRaises(BadConfig) as caught:
                plain_number(name, text)
            self.assertIn(
                "ms, s, m (minutes), h, d or w" if name == "retention.ms" else "k, m, g or t", str(caught.exception)
            )
            self.assertIn(f"{name}={text}", str(caught.exception))

    def test_rates(self) -> None:
        """If this fails, `producer_byte_rate=1.000`, a thousand in half of Europe,
        lets a client send one byte a second."""
        for name, text, plain in (
            ("producer_byte_rate", "1m", 1 << 20),
            ("producer_byte_rate", "1000000", 1e6),
            ("consumer_byte_rate", "1e6", 1e6),
            ("request_percentage", "12.5", 12.5),
            ("controller_mutation_rate", "0.5", 0.5),
        ):
            self.assertEqual(plain_rate(name, text), plain)
        for name, text, way_out in (
            ("producer_byte_rate", "1.000", "k, m, g or t"),
            ("producer_byte_rate", "10MB", "k, m, g or t"),
            ("connection_creation_rate", "1.000", "write 1000 or 1"),
            ("request_percentage", "half", "a number"),
        ):
            with self.assertRaises(BadConfig) as caught:
                plain_rate(name, text)
            self.assertIn(way_out, str(caught.exception))
