"""The wait for a group to consume its topics, and the cleanup by `ExternalBroker`."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import MagicMock

from twisted.trial.unittest import SynchronousTestCase

from nebula.errors.client import InvalidGroup, TimedOut
from nebula.testing import consumed, external
from nebula.testing.consumed import NotConsumed, wait_until_consumed
from nebula.testing.external import ExternalBroker
from tests.testing.manual_time import ManualTime

TIER = "quick"


class GroupClient:
    """A group that reads t. Each topic has one partition, whose last record is at offset `last`."""

    def __init__(self, committed, lag=1, known_end=5, start=0, end=5, last=4, transaction="Ongoing", error=None):
        row = SimpleNamespace(topic="t", partition=0, committed=committed, lag=lag, end=known_end)
        self.group_lag = lambda _group: [] if committed is None else [row]
        self.offsets = lambda _topic: {0: (start, end)}
        self.consume = lambda _topic, _partition, first, **_options: nullcontext(iter(range(first, last + 1)))
        self.open_transactions = lambda: [SimpleNamespace(name="w", state=transaction)]
        self._error = error

    def describe_group(self, _group):
        if self._error:
            raise self._error
        return SimpleNamespace(protocol="classic", state="Stable", members=[])


class WaitTests(SynchronousTestCase):
    def setUp(self):
        self.time = ManualTime(self, consumed)

    def missing(self, client, *topics, timeout=0, **options):
        try:
            wait_until_consumed(client, "g", topics, timeout, **options)
        except NotConsumed as error:
            return str(error)
        return ""

    def test_states_that_end_the_wait(self):
        """If this failed, a test would wait for markers, deleted records, finished jobs or records written later."""
        for client in (GroupClient(5, last=5), GroupClient(4, last=3), GroupClient(-1, start=5), GroupClient(2, lag=0)):
            self.assertEqual(self.missing(client), "")
        self.assertEqual(self.missing(GroupClient(None, start=5), "t"), "")
        self.assertEqual(self.missing(GroupClient(None), abandoned={"g": {("t", 0): 5}}.get), "")

    def test_states_that_do_not(self):
        """If this failed, a test would check its output before the application has finished."""
        for client, expected in (
            (GroupClient(4), "t-0: the group is at offset 4, and the partition ends at 5"),
            (GroupClient(0), "at offset 0"),
            (GroupClient(4, lag=0, known_end=4), "at offset 4"),
            (GroupClient(-1, lag=-1), "nothing is committed"),
            (GroupClient(5, end=-1), "its leader has not reported"),
            (GroupClient(None), "no partitions and no offsets"),
            (GroupClient(5, transaction="PrepareCommit"), "The transaction of w is still ending"),
            (GroupClient(5, error=InvalidGroup), "does not exist"),
            (GroupClient(5, error=TimedOut), "cannot be read"),
        ):
            self.assertIn(expected, self.missing(client, timeout=0.1))
        self.assertRegex(self.missing(GroupClient(5), "u", "v"), "u-0: nothing .*\n  v-0: nothing")
        self.assertIn("t-0", self.missing(GroupClient(None), abandoned={"g": {("t", 0): 4}}.get))

    def test_stalls_extend_the_timeout(self):
        """If this failed, an injected pause would fail a correct test."""
        for timeout, expected in ((0, 0), (3, 10)):
            started_at = self.time.now
            self.missing(GroupClient(4), timeout=timeout, stalls_s=7)
            self.assertApproximates(self.time.now - started_at, expected, 0.25)

    def test_invalid_arguments(self):
        """If this failed, a timeout would be taken for a topic."""
        for arguments in (("", [], 0), ("g", [0.3], 0), ("g", [], -1), ("g", [], None), ("g", [], float("nan"))):
            self.assertRaises(ValueError, wait_until_consumed, GroupClient(5), *arguments)

    def test_named_committed_and_abandoned_topics_all_count(self):
        """If this failed, naming a topic would end the wait while the group lags on another."""
        gaps = self.missing(GroupClient(4), "u", abandoned={"g": {("v", 0): 4}}.get)
        self.assertEqual([line.split()[0] for line in gaps.splitlines()[2:]], ["t-0:", "u-0:", "v-0:"])

    def test_a_finished_partition_hides_no_other(self):
        """If this failed, the wait would end after the first partition that is consumed."""
        for client in (GroupClient(5), GroupClient(2, lag=0), GroupClient(4, last=3)):
            client.offsets = lambda _topic: {0: (0, 5), 1: (0, 5), 2: (0, 0)}
            gaps = self.missing(client, timeout=0.1, abandoned={"g": {("t", 0): 1}}.get)
            self.assertEqual([line.split()[0] for line in gaps.splitlines()[2:]], ["t-1:"])

    def test_the_wait_lasts_until_every_transaction_has_ended(self):
        """If this failed, a test would read its output before the last transaction marker is written."""
        client, states = GroupClient(5), ["PrepareAbort", "PrepareCommit", "Ongoing"]
        client.open_transactions = lambda: [
            SimpleNamespace(name="w", state=state) for state in ("Ongoing", states.pop(0))
        ]
        self.assertEqual((self.missing(client, timeout=1), states), ("", []))


class ExternalBrokerTests(SynchronousTestCase):
    def test_only_a_broker_that_was_empty_is_emptied(self):
        """If this failed, a test would delete the data of a broker that is not reserved for it."""
        internal, group = ["__consumer_offsets", "_schemas"], SimpleNamespace(name="g")
        for topics, groups, clean_up, expected in (
            ([], [], True, ["t", "g"]),
            ([], [], False, []),
            (["_orders"], [], True, []),
            (["my__schemas"], [], True, []),
            ([], [group], True, []),
        ):
            deleted = []
            client = MagicMock(delete_topic=deleted.append, delete_group=deleted.append)
            client.return_value = client.__enter__.return_value = client
            client.topics.side_effect = internal + topics, [*internal, "t"]
            client.groups.side_effect = groups, [group]
            self.patch(external, "NebulaClient", client)
            with ExternalBroker("address", "url", clean_up) as broker:
                broker.client()
                client.assert_called_with("address", registry_url="url")
            self.assertEqual((deleted, client._host.live.close.call_count), (expected, 1))

    def test_faults_are_refused_and_waits_are_checked(self):
        """If this failed, a test would pass without its fault, or without waiting."""
        broker = ExternalBroker("address")
        for call in (broker.restart, broker.fence_producer, broker.advance, lambda: broker.start_application([])):
            self.assertRaises(NotImplementedError, call)
        self.patch(external, "NebulaClient", lambda *_address, **_settings: nullcontext(GroupClient(5)))
        self.assertRaises(NotConsumed, broker.wait_until_consumed, "g", "u", timeout=0)

    def test_the_registry_is_on_the_first_node(self):
        """If this failed, schemas would go to another port than the broker's."""
        self.assertEqual(ExternalBroker("[::1]:10550, other:1").registry_url, "http://[::1]:11550")
