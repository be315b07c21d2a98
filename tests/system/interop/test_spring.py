"""Spring Kafka with its default settings, while each node is killed in turn. `copies` runs more records, and Flink."""

from twisted.trial.unittest import SynchronousTestCase

from tests.system.interop.copies import Copied, copy

TIER = "full"
NEEDS = ("java",)

RECORDS = 300


class SpringTests(SynchronousTestCase):
    """One application on three nodes."""

    def test_each_record_is_copied(self) -> None:
        """If this failed, a listener or a transactional method that throws would lose records or write them twice,
        or a queue lose jobs."""
        copied = copy("spring", RECORDS)
        self.assertEqual([copied["listener"], copied["method"]], [Copied(RECORDS, missing=0, double=0)] * 2)
        self.assertEqual(copied["queue"].missing, 0)
