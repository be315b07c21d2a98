"""The notation in which Kafka's messages are defined."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.wire.schema_parser import parse

TIER = "quick"


class SchemaTextTests(SynchronousTestCase):
    def test_an_unknown_type_is_refused_with_the_field_s_name(self) -> None:
        """If this failed, an array in the notation of Kafka's own definitions would raise a KeyError at
        the first request."""
        with self.assertRaisesRegex(ValueError, r"the field codecs has the unknown type \[\]int8"):
            parse("request 71 Example 0 served 0\n  codecs []int8")
