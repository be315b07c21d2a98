"""Python's side of the fast path: what it gives to the C extension, and how it takes the results."""

import errno
import os
from types import SimpleNamespace
from unittest import mock
from unittest.mock import Mock

from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from nebula import native
from nebula.broker.disk.commit import GroupCommit
from nebula.broker.disk.files import RealDisk
from nebula.broker.network.transport import FramedProtocol
from nebula.broker.replicas.attached_replicas import ONLY_SUBMISSIONS, FastPathTopic
from nebula.broker.replicas.fast_path import FastPath
from nebula.model import START, InvariantBroken, Position, TopicPartition
from nebula.native import boundary
from nebula.native.boundary import (
    CLIENT,
    ConnectionSetup,
    DeferredEntries,
    Endpoint,
    PartitionProgress,
    Released,
    WaitReport,
)
from nebula.native.reference import BEGIN, TRANSACTION_EVENT
from nebula.raft import Ballot
from nebula.raft import messages as m
from nebula.records.control import term_marker
from nebula.records.entries import Run
from nebula.storage.journal_format import ENTRY
from tests.broker.disk.recording import RecordingSystem
from tests.broker.replicas.test_overtaken import data
from tests.broker.replicas.test_pauses import N1, N2, N3, Three
from tests.broker.replicas.test_transactions import finish, record, write
from tests.support.simulator.host import ManualHost

TIER = "quick"


def zeros(kind, **fields):
    """A report of the extension in which nothing has happened, apart from `fields`."""
    return kind(**{name: [] if "list" in str(hint) else 0 for name, hint in kind.__annotations__.items()} | fields)


class OnRealFiles(Three):
    def __init__(self, directory, topic):
        os.mkdir(directory)
        ManualHost.__init__(self, RealDisk(system=RecordingSystem()), N1, directory=directory)
        self.replica = self.replicas.open(1, f"{topic}-0", (N1, N2, N3), TopicPartition(topic, 0), 1 << 20)


class AttachmentCase(SynchronousTestCase):
    """n1 leads, and n2 has its one record. A mock stands for the extension, which tests/native tests."""

    def setUp(self, topic="t"):
        self.node = node = OnRealFiles(self.mktemp(), topic)
        self.addCleanup(node.ballots.close)
        self.addCleanup(node.replicas.close)
        self.replica = node.elect()
        self.acknowledge(0)
        node.publish()
        self.acknowledge(1)
        self.extension = Mock(**{"detach.return_value": False, "release.return_value": zeros(Released)})
        self.extension.remove_clients.side_effect = lambda *_: (list(self.fast_path.clients), [])
        self.patch(native, "EXTENSION", self.extension)
        self.patch(boundary, "mismatches", lambda _fields: [])
        self.link, self.syncs = Mock(endpoint=lambda: Endpoint(100)), GroupCommit(None)
        self.fast_path = FastPath(
            node.replicas,
            node.drain,
            SimpleNamespace(outbound=lambda *_: self.link, heard=node.heard, is_urgent=lambda *_: False),
            self.syncs,
            SimpleNamespace(seconds=float, at_turn_end=node.turns.append),
            int,
        )
        self.partitions = self.fast_path.partitions
        self.topic = SimpleNamespace(name=topic, topic_id="id", configs={}, partitions=[SimpleNamespace(group=1)])
        self.partitions.find_topic = lambda _name: self.topic

    def acknowledge(self, offset):
        self.node.run()
        self.node.hear(N2, m.AppendReply(1, Position(1, offset), 0))
        self.node.run()

    def attach(self):
        """What the extension gets when the replica is attached anew; None if it is not."""
        self.fast_path.detach(self.replica)
        self.fast_path.prepare()
        return self.extension.attach.call_args.args[1] if self.partitions.attached else None

    def wait(self, **report):
        self.extension.wait.return_value = zeros(WaitReport, **report)
        self.fast_path.wait(0, 0.0)

    def progress(self, **fields):
        self.extension.take_progress.return_value = zeros(
            PartitionProgress, **{"end_offset": 1, "persisted": 1, "commit": 1, **fields}
        )
        self.wait(changed=[1], urgent=[1])

    def append(self, **fields):
        """The extension has written a second record, and n2 has acknowledged it."""
        chain = self.replica.log.chain
        size = chain.active.file.pwritev([data(1, 1)], chain.rows[-1].size)
        self.progress(
            **{
                "end_offset": 2,
                "nbytes": size,
                "last_position": chain.rows[-1].size,
                "replies": [(self.fast_path.sender_number(N2), 2, 0)],
                **fields,
            }
        )

    def connect(self):
        client = Mock()
        self.fast_path.attach_connection(client, ConnectionSetup(Endpoint(101), CLIENT))
        return client


class AttachingTests(AttachmentCase):
    def test_the_state_of_a_leader(self):
        """If this failed, the extension would count a learner, an earlier term or the page cache for a commit."""
        self.replica.members.change({N1, N2}, {N3})
        self.node.run()
        self.assertIsNone(self.attach())
        self.acknowledge(2)
        attachment = self.attach()
        self.assertEqual(
            [(each.outbound, each.is_voter, each.match) for each in attachment.peers], [(100, True, 2), (-1, False, -1)]
        )
        self.assertEqual(
            (attachment.persisted, attachment.write_caching, attachment.capacity),
            (2, False, (1 << 20) - self.replica.log.size_bytes),
        )

    def test_replicas_that_stay_in_python(self):
        """If this failed, the extension would acknowledge records without a check that only Python makes."""
        replica, raft = self.replica, self.replica.raft
        for change in (
            (replica, "min_durable", 3),
            (replica, "unusual", True),
            (replica, "stopped", True),
            (raft, "quarantine", Position(1, 9)),
            (raft, "applied_end", START),
            (raft, "ballot", Ballot(1, N1)),
            (raft.lead, "target", N2),
            (self.node.drain.space, "full", True),
            (self.node.drain, "dirty", {1: replica}),
        ):
            self.assertIsNotNone(self.attach())
            with mock.patch.object(*change):
                self.assertIsNone(self.attach(), change)

    def test_a_segment_without_a_durable_name(self):
        """If this failed, a power cut would lose a segment with acknowledged records."""
        self.replica.roll()
        self.assertIsNone(self.attach())

    def test_a_follower_needs_a_verified_log(self):
        """If this failed, the extension would append behind records that the leader lacks."""
        marker = term_marker(2, 1, 0)
        self.node.hear(N2, m.Append(2, Position(1, 1), Run((marker,), Position(2, 1), len(marker)), START, 0))
        self.node.run()
        self.assertIsNone(self.attach().admission)
        self.replica.step_down()
        self.node.hear(N2, m.Heartbeat(2, START, 0))
        self.node.run()
        self.assertIsNone(self.attach())

    def test_topics_that_clients_may_not_write_directly(self):
        """If this failed, a client could write offsets or schedules without their checks."""
        for name in ("__consumer_offsets", "__schedules.t"):
            self.setUp(name)
            self.assertEqual(self.attach().admission, ONLY_SUBMISSIONS)

    def test_changed_rules_reach_the_extension(self):
        """If this failed, a revoked ACL, an old config or a deleted topic would stay in force."""
        self.attach()
        changes = []
        self.fast_path.rules_changed = changes.append
        self.fast_path.prepare()
        self.fast_path.current_rules = object
        self.fast_path.prepare()
        self.topic.configs = {"max.message.bytes": "500", "cleanup.policy": "compact"}
        self.fast_path.prepare()
        limits = self.extension.attach.call_args.args[1].admission
        self.assertEqual((changes, limits.max_batch_bytes, limits.requires_keys), ([[], ["t"]], 500, True))
        self.topic.partitions = [SimpleNamespace(group=2)]  # a partition was created anew
        self.assertEqual(self.partitions.check_topics(), ["t"])
        self.topic.partitions = [SimpleNamespace(group=1)]
        self.attach()
        self.topic = None
        self.fast_path.prepare()
        self.assertEqual(self.partitions.attached, {})

    def test_what_the_extension_may_serve(self):
        """If this failed, consumers would get uncommitted or deleted records, or read from a doubted leader."""
        self.node.publish().addErrback(lambda _closed: None)
        self.node.run()
        self.partitions.make_readable(self.replica)
        self.replica.follow_start(1)
        self.fast_path.prepare()
        log = self.extension.set_readable.call_args.args[1]
        self.assertEqual((log.commit, log.segment.log_start, log.segment.end_offset), (1, 1, 2))
        self.assertEqual(self.extension.set_commit.call_args.args[1:], (1, 1, 1, 2, 2, False))
        self.replica.doubted = True
        self.fast_path.prepare()
        self.extension.set_unreadable.assert_called_once()

    def test_a_deposed_leader_takes_its_clients_back(self):
        """If this failed, requests would wait in the extension for a commit that never comes."""
        self.attach()
        client = self.connect()
        self.node.hear(N2, m.Heartbeat(2, START, 0))
        self.assertEqual(self.partitions.attached, {})
        self.node.run()
        self.assertEqual(
            (client.take_back, self.partitions.led, self.extension.set_unreadable.called), (None, {}, True)
        )

    def test_configs_that_only_python_enforces(self):
        """If this failed, the fast path would accept records for a closed topic, or without their schema check."""
        for name in ("nebula.restoring", "nebula.mirror.fenced", "confluent.value.schema.validation"):
            self.topic.configs = {"retention.ms": "1", name: "true"}
            self.partitions.check_topics()
            self.assertEqual(self.attach().admission, ONLY_SUBMISSIONS)

    def test_timestamp_rules_reach_the_extension(self):
        """If this failed, the fast path would accept other timestamps than Python."""
        self.topic.configs = {
            "message.timestamp.before.max.ms": "5",
            "message.timestamp.after.max.ms": "7",
            "message.timestamp.type": "LogAppendTime",
        }
        self.assertEqual(self.attach().admission[1:], (5, 7, False, True))

    def test_each_change_of_a_topic_is_noticed(self):
        """If this failed, the fast path would go on with the partitions of a topic that has changed."""
        known = FastPathTopic.of(self.topic)
        for change in ({}, {"topic_id": "new"}, {"configs": {"a": "b"}}, {"partitions": self.topic.partitions * 2}):
            self.assertEqual(known.describes(SimpleNamespace(**vars(self.topic) | change)), not change)

    def test_transactions_reach_the_extension(self):
        """If this failed, the fast path would serve open or aborted transactions to read_committed consumers."""
        write(self.replica, record(7, 0))
        finish(self.replica, 7, committed=False)
        write(self.replica, record(8, 0))
        self.acknowledge(4)
        self.partitions.make_readable(self.replica)
        _segment, _commit, unstable, aborted_end, _previous = self.extension.set_readable.call_args.args[1]
        self.assertEqual(([each[:2] for each in unstable], aborted_end), ([(8, 3)], 3))

    def test_an_unsynced_record_is_not_reported_as_persisted(self):
        """If this failed, the fast path would count this node toward the majority before its sync."""
        self.node.request = Mock()
        self.node.publish().addErrback(lambda _closed: None)
        self.node.run()
        self.assertEqual((self.attach().persisted, self.extension.set_commit.call_args.args[4]), (1, 1))


class ProgressTests(AttachmentCase):
    def test_python_syncs_what_the_extension_has_not(self):
        """If this failed, a record would count as durable without a sync, or never be committed."""
        self.attach()
        self.append()
        self.assertEqual(
            (self.replica.high_watermark, self.replica.log.persisted.offset, self.replica.log.chain.is_handed_out),
            (1, 1, False),
        )
        self.node.run()
        self.assertEqual((self.replica.high_watermark, self.replica.log.persisted.offset), (2, 2))

    def test_deferred_batches_of_a_detached_replica(self):
        """If this failed, records that wait for a frame would never be synced."""
        self.attach()
        self.append(is_deferred=True)
        self.node.run()
        self.assertEqual(self.replica.high_watermark, 1)
        self.extension.detach.return_value = True
        self.extension.deferred_entries.return_value = DeferredEntries(table=ENTRY.pack(1, *[0] * 7), data=b"")
        self.wait(deferred_bytes=1)
        self.node.run()
        self.assertEqual((self.replica.high_watermark, self.extension.deferred_synced.called), (2, False))

    def test_a_submitted_batch(self):
        """If this failed, an offset commit would be lost, or never acknowledged."""
        self.attach()
        done = self.node.publish()
        self.node.run()
        self.assertNoResult(done)
        self.append(persisted=2, commit=2)
        self.assertEqual((self.successResultOf(done), self.replica.log.persisted.offset), (1, 2))
        done = self.node.publish()
        self.fast_path.detach(self.replica)
        self.acknowledge(3)
        self.assertEqual(self.successResultOf(done), 2)

    def test_cached_writes_are_synced_later(self):
        """If this failed, a checkpoint would cover records that are only in the page cache."""
        self.replica.caching = True
        self.assertTrue(self.attach().write_caching)
        self.append(persisted=2, commit=2)
        self.assertEqual((self.replica.log.persisted.offset, self.replica.log.chain.is_handed_out), (1, False))
        self.node.drain.sync_cached()
        self.assertEqual(self.replica.log.persisted.offset, 2)

    def test_a_failed_write(self):
        """If this failed, a full disk would end the node or lose a replicated batch, or a failed disk would be
        ignored."""
        self.attach()
        self.node.drain.space.ran_out = Mock()
        self.progress(write_errno=errno.ENOSPC, unwritten=data(1, 1))
        self.assertEqual((self.replica.short, self.node.drain.space.ran_out.called), (True, True))
        self.acknowledge(2)
        self.assertEqual((self.replica.high_watermark, self.node.failures), (2, []))
        self.attach()
        self.progress(write_errno=errno.EIO, end_offset=2)
        self.assertEqual((len(self.flushLoggedErrors(OSError)), self.fast_path.stopped), (1, True))

    def test_a_failed_sync_completes_no_marker(self):
        """If this failed, a node would go on acknowledging after its disk has failed."""
        done = Mock()
        for number, error in enumerate((0, errno.EIO)):
            self.partitions.markers.request(1, b"", done, self.fail)
            self.wait(markers=[(number, True)], fatal_errno=error)
        self.flushLoggedErrors(OSError)
        self.assertEqual((done.call_count, self.syncs.failed.errno, self.node.drain.stopped), (1, errno.EIO, True))

    def test_impossible_progress_ends_the_node(self):
        """If this failed, a bug in the extension would corrupt the log's state silently."""
        for wrong in ({"commit": 2}, {"last_position": 0}, {"journaled_size": 9999}):
            self.setUp()
            self.attach()
            self.append(**wrong)
            self.flushLoggedErrors(InvariantBroken)
            self.assertEqual([type(each) for each in self.node.failures], [InvariantBroken], wrong)

    def test_the_frame_of_deferred_batches(self):
        """If this failed, the extension would acknowledge batches before their sync, or never."""
        self.node.drain.tick()
        self.attach()
        self.extension.deferred_entries.return_value = DeferredEntries(table=ENTRY.pack(1, *[0] * 7), data=b"")
        self.extension.deferred_framed.return_value = []
        self.node.request = Mock()
        self.wait(deferred_bytes=1)
        self.node.run()
        self.extension.deferred_synced.assert_not_called()
        self.node.request.call_args.args[2](None)
        self.extension.deferred_synced.assert_called_once()

    def test_commits_reach_both_sides(self):
        """If this failed, a queue or a consumer on the fast path would not notice a commit."""
        wake = Mock()
        self.node.publish()
        self.node.run()
        self.attach()
        self.replica.watch_commits(wake)
        self.fast_path.prepare()
        self.assertTrue(self.extension.set_commit.call_args.args[-1])
        self.wait(committed=[1])
        self.acknowledge(2)
        self.replica.watch_commits(wake, False)
        self.wait(committed=[1])
        self.assertEqual(wake.call_count, 2)

    def test_an_error_of_the_extension_ends_the_node(self):
        """If this failed, a node would go on with an unknown state."""
        self.extension.wait.side_effect = ValueError
        self.assertRaises(ValueError, self.wait)
        self.assertEqual((len(self.flushLoggedErrors(ValueError)), self.fast_path.stopped), (1, True))

    def test_a_marker_that_python_takes_over_waits_for_its_commit(self):
        """If this failed, a transaction would complete before a majority has its marker, or never."""
        self.attach()
        done = Mock()
        self.partitions.markers.request(1, b"", done, self.fail)
        self.append(persisted=2, replies=[], awaited_markers=[(0, 2)])
        self.acknowledge(1)
        done.assert_not_called()
        self.acknowledge(2)
        done.assert_called_once_with(-1, None)

    def test_writes_are_known_before_their_progress_is_applied(self):
        """If this failed, a segment that the extension has written would be closed or checkpointed without a sync."""
        self.attach()
        file = self.replica.log.chain.active.file
        file.sync()
        self.extension.take_progress.return_value = zeros(PartitionProgress, end_offset=1, persisted=1, commit=1)
        for attribute in ("raft", "log", "producers"):
            self.wait(changed=[1], appended=[1])
            self.fast_path.report_progress()
            self.assertEqual((file.clean, len(self.node.drain.journal.live_segments(1))), (False, 1))
            getattr(self.replica, attribute)
            self.assertIsNone(self.replica.take_progress, attribute)

    def test_transactions_that_the_extension_begins(self):
        """If this failed, Python would serve the records of a known producer's open transaction as stable."""
        self.attach()
        self.append(persisted=2, commit=2, transaction_events=TRANSACTION_EVENT.pack(7, 1, 0, BEGIN))
        self.assertEqual(self.replica.producers.last_stable(2), 1)


class DetachingTests(AttachmentCase):
    def test_commits_stay_on_the_fast_path_after_the_last_watcher(self):
        """If this failed, every commit of a partition would return to Python, once that had served a fetch of it."""
        self.attach()
        first, second, wake_offsets = Mock(), Mock(), []
        watch, unwatch = self.replica.watch, self.replica.unwatch
        for change, watcher in ((watch, first), (watch, second), (unwatch, first), (unwatch, second)):
            change(watcher)
            self.fast_path.prepare()
            wake_offsets.append(self.extension.set_commit.call_args.args[5])
        self.assertEqual(wake_offsets, [0, 0, 0, boundary.NEVER])

    def test_only_a_closed_link_detaches_in_time_slices(self):
        """If this failed, a peer's death would stall the node, or appends for a live follower would be dropped."""
        self.fast_path._detaching.clock.turn_seconds = lambda: 1.0
        for is_open in (True, False):
            self.attach()
            self.link.is_attachable = is_open
            self.link.take_back()
            self.assertEqual(list(self.partitions.attached), [] if is_open else [1])
        self.node.run()
        self.assertEqual(self.partitions.attached, {})

    def test_another_link_detaches_nothing(self):
        """If this failed, a peer's death would take the partitions of all other peers off the fast path."""
        self.attach()
        self.link = Mock(endpoint=lambda: Endpoint(102))
        self.fast_path.outbound(N3, bulk=False)
        self.link.take_back()
        self.assertEqual(list(self.partitions.attached), [1])

    def test_each_change_detaches_first(self):
        """If this failed, the extension would write to a closed descriptor, or to a log that has changed."""
        for number, change in enumerate(
            (
                lambda: self.replica.roll(),
                lambda: self.replica.rest(),
                lambda: self.replica.log.chain.active.file.close(),
                lambda: self.replica.log.chain.active.file.park(),
                lambda: self.node.replicas.delete(1),
                lambda: self.fast_path.stop(),
                lambda: self.link.take_back(),
                self.fill_disk,
            )
        ):
            self.setUp()
            self.attach()
            change()
            self.assertEqual((self.partitions.attached, self.extension.detach.call_count), ({}, 1), number)

    def fill_disk(self):
        self.node.drain.space.full = True
        self.fast_path.prepare()

    def test_a_paused_or_lost_connection(self):
        """If this failed, the extension would serve a new client with the permissions of the previous one."""
        for event in (FramedProtocol.pause, FramedProtocol.connectionLost):
            client = FramedProtocol()
            client.makeConnection(StringTransport())
            self.fast_path.attach_connection(client, ConnectionSetup(Endpoint(101), CLIENT))
            event(client)
            self.assertEqual(self.fast_path.clients, {})
