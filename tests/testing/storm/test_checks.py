"""The checks of a storm: logs, files, exits, operations, diagnoses, and the results of its programs."""

import json
import os
import signal
from concurrent.futures import Future
from contextlib import nullcontext
from pathlib import Path
from random import Random
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock, patch

from nebula.errors.client import TimedOut, TransactionAborted
from nebula.model import TopicPartition
from nebula.storage.layout import LogLayout
from nebula.testing.history.tasks import RecordedTasks
from nebula.testing.history.transactions import RecordedTransactions, TransactionOutcome
from nebula.testing.processes import ClusterFailed
from nebula.testing.storm import (
    copiers,
    diagnosis,
    disk_faults,
    faults,
    new_queues,
    nodes,
    partial_faults,
    producers,
    queue_users,
    queue_work,
    readers,
    storm,
    transactors,
)
from nebula.testing.storm.awaited import AwaitedClient, finished
from nebula.testing.storm.consumers import ConsumedRecord
from nebula.testing.storm.diagnosis import Diagnosis, Symptoms
from tests.testing.storm.scripted_world import WorldCase, rules

TIER = "quick"


def rounds(count):
    """A `stop` event that lets a thread's loop run `count` times."""
    answers = iter([False] * count)
    return SimpleNamespace(wait=lambda _seconds: next(answers, True))


class NodeTests(WorldCase):
    def test_log_lines_and_the_faults_that_excuse_them(self):
        """If this failed, a fault would excuse an error that it does not explain."""
        for line, excuses in (
            ("started", "none disk partial unfit both"),
            ('"level": "error"', ""),
            ('"level":"critical"', ""),
            ("NEB-1301", "disk partial both"),
            ("NEB-1302", ""),
            ("NEB-1320", "disk partial unfit both"),
            ('"level": "error" NEB-1201', "partial both"),
            ("NEB-1301 Traceback", ""),
            ("NEB-1320 Unhandled", ""),
            ("event-loop stall: x sampled 6 times", "none disk partial unfit both"),
            ("event-loop stall: x sampled 7 times", "both"),
        ):
            self.cluster.logs["n3"] = f"1 {line}\n2 {line}"
            for kind in ("none", "disk", "partial", "unfit", "both"):
                flags = kind in ("disk", "both"), kind in ("partial", "both"), kind == "unfit"
                broken_rules = rules(nodes.from_logs(self.cluster, *flags))
                self.assertEqual(broken_rules, [] if kind in excuses else ["log"], (line, kind))

    def replica(self, values, name="7-t-0", start=0, corruptions=()):
        """The files of a log with one batch for each letter, all with the same key. "-" is a marker."""
        headers = [
            SimpleNamespace(base_offset=offset, crc=value, is_control=value == "-")
            for offset, value in enumerate(values)
        ]
        return SimpleNamespace(
            name=name,
            directory=self.directory,
            corruptions=corruptions,
            start=SimpleNamespace(log_start=start, position=SimpleNamespace(offset=0)),
            batches=lambda check: [(None, SimpleNamespace(header=header)) for header in headers if check],
            records=[
                SimpleNamespace(key=b"k", offset=offset, value=value.encode()) for offset, value in enumerate(values)
            ],
        )

    def compare(self, *replicas, owners=("n1", "n2", "n3")):
        self.patch(nodes, "find_partitions", Mock(side_effect=[*([replica] for replica in replicas), [], []]))
        self.patch(nodes, "raw_records", lambda files, start: files.records[start:])
        return rules(nodes.from_files(self.cluster, {"t-0": owners}))

    def test_a_log_that_cannot_be_opened(self):
        """If this failed, a storm would end with a traceback, and without its other findings."""
        self.patch(nodes, "find_partitions", Mock(side_effect=[nodes.NotALog("a truncated start file"), [], [], []]))
        self.assertEqual(rules(nodes.from_files(self.cluster, {})), ["damaged"])

    def test_replicas_are_compared(self):
        """If this failed, a storm would pass with diverged, corrupt or leftover replicas."""
        replica, whole = self.replica, self.replica("ab")
        for other, expected in (
            (replica("ab-"), []),
            (replica("xb", start=1), []),
            *((replica(values), ["replicas differ"]) for values in ("xb", "a", "abc")),
            (replica("ab", corruptions=[Mock()]), ["damaged"]),
            (replica("x", "8-deleted-0"), ["left over"]),
            (replica("x", "0-controller"), []),
            (replica("x", "1-__consumer_offsets-0"), []),
        ):
            self.assertEqual(self.compare(whole, whole, other), expected, other)
        self.assertEqual(self.compare(whole, replica("x"), owners=["n1"]), ["left over"])
        Path(LogLayout(self.directory).cleaning).touch()
        self.assertEqual([self.compare(whole, replica(values)) for values in ("xb", "ax")], [[], ["replicas differ"]])

    def test_the_watch_reports_nodes_that_end_without_a_fault(self):
        """If this failed, a crash would go unnoticed, or a killed node would be restarted during its fault."""
        watch = nodes.NodeWatch(self.cluster, self.world.atlas)
        watch.stop = rounds(1)
        self.world.atlas.take_this("n1")
        for name in ("n1", "n2"):
            self.cluster.stop(name)
        watch.run()
        self.assertEqual(([finding.where for finding in watch.ended], self.cluster.spawned), (["n2"], ["n2"]))
        self.assertFalse(self.world.atlas.has("n2"))

    def test_exit_statuses_during_faults(self):
        """If this failed, a fault would hide a crash or a wrong exit status."""
        for kind, earlier, at_stop, count in (
            ("kill", None, 0, 0),
            ("kill", 0, 0, 1),
            ("freeze", 0, 0, 1),
            ("upgrade", None, 0, 0),
            ("upgrade", None, 1, 1),
            ("restart", None, 0, 0),
            ("restart", None, 1, 1),
            ("dead-disk", 5, 0, 0),
            ("dead-disk", None, 0, 0),
            ("dead-disk", 0, 0, 1),
        ):
            self.new_world()
            self.cluster.images = dict.fromkeys(self.cluster.names, Mock())
            for process in self.cluster.processes.values():
                process.returncode, process.statuses[signal.SIGTERM] = earlier, at_stop
            if kind == "restart":
                finished(storm.restart(self.world, Random(1)))
            else:
                self.assertTrue(faults.play(self.world, kind, Random(1)))
            [name] = self.cluster.spawned
            self.assertEqual((len(self.world.unexpected_exits), self.world.atlas.has(name)), (count, False), kind)

    def test_a_disk_is_wiped_only_if_the_others_have_all_records(self):
        """If this failed, a storm would destroy the last copy of a record, and blame the cluster."""
        wiped = []
        self.cluster.wipe, self.cluster.unready = wiped.append, {"n3"}
        self.assertRaises(ClusterFailed, disk_faults.wipe(self.world, ["n1"], None).__enter__)
        with disk_faults.wipe(self.world, ["n3"], None):
            self.assertEqual((wiped, self.cluster.spawned), (["n3"], ["n1"]))

    def test_a_restored_copy_is_synced(self):
        """If this failed, a power cut after a rollback would empty files, and the storm would blame the node."""
        data, synced = Path(self.cluster.data_dir("n1")), set()
        (data / "logs").mkdir(parents=True)
        (data / "logs" / "segment").write_text("records")
        self.cluster.wipe, self.cluster.directory = Mock(), self.directory
        self.patch(os, "fsync", lambda fd: synced.add(os.fstat(fd).st_ino))
        for _ in ("copy", "restore"):
            with disk_faults.rollback(self.world, ["n1"], None):
                pass
        self.assertEqual(synced, {path.stat().st_ino for path in (data, *data.rglob("*"))})

    def test_operations_may_fail_only_amid_faults_or_deletions(self):
        """If this failed, an operation could fail on a healthy cluster without failing the storm."""
        timeline, live, deleted = self.world.timeline, self.add_topic(), self.add_topic()
        self.world.topics.end(deleted)
        for kind, topic in (("plain", None), ("live", live), ("deleted", deleted), ("fault", live)):
            with timeline.doing(kind, "t", topic) as operation:
                if kind == "fault":
                    self.world.atlas.take_this("n1")
                raise TimedOut
            self.assertFalse(operation.done)
        failed = [each.split()[0] for each in timeline.failed]
        self.assertEqual((failed, timeline.undecided, timeline.done), (["plain", "live"], {"fault": 1}, {}))

    def test_only_retention_and_compaction_excuse_missing_records(self):
        """If this failed, the checker would accept a loss in an ordinary topic."""
        for configs, expected in (
            ({"cleanup.policy": "delete"}, (False, False)),
            ({"retention.ms": "1"}, (True, False)),
            ({"retention.bytes": "1"}, (True, False)),
            ({"cleanup.policy": "compact"}, (False, True)),
        ):
            topic = self.add_topic(configs)
            topic.configure({"segment.ms": "1"})
            self.assertEqual((topic.recorded.retained, topic.recorded.compacted), expected)

    def test_a_pause_excuses_no_stall(self):
        """If this failed, a storm would miss a node that reads the backlog of a freeze in one turn."""
        for samples, count in ((9, 1), (5, 0)):
            stall = f"event-loop stall: 90 ms of CPU time, sampled {samples} times, in peer_frames.step_messages"
            self.cluster.logs["n1"] = "\n".join(["this process was paused for 3.0 s", stall, stall])
            self.assertEqual(rules(nodes.from_logs(self.cluster, False)), ["log"] * count)

    def test_no_second_disk_is_wiped_before_the_first_node_is_ready(self):
        """If this failed, a node that never gets its records back would pass."""
        self.cluster.wipe = Mock()
        self.assertTrue(faults.play(self.world, "wipe", Random(1)))
        self.cluster.wipe = self.cluster.unready.add
        self.assertRaisesRegex(ClusterFailed, "all records again", faults.play, self.world, "wipe", Random(1))
        self.assertFalse(faults.play(self.world, "wipe", Random(1)))

    def test_a_node_that_does_not_respond_after_its_fault(self):
        """If this failed, a node that hangs after a restart would pass."""
        self.cluster.fetch_page = lambda _name, _path: ""
        faults.play(self.world, "kill", Random(1))
        self.assertEqual(len(self.world.unexpected_exits), 1)

    def test_a_partial_failure_is_diagnosed_and_must_take_effect(self):
        """If this failed, a storm would pass without its fault, or without checking `doctor`."""
        checks, self.cluster.restore_links = Mock(), Mock()
        self.patch(faults, "Diagnosis", lambda *_arguments: nullcontext(checks))
        self.cluster.cut = Mock(side_effect=["rules", OSError])
        for failures in (0, 1):
            faults.play(self.world, "isolate", Random(1))
            self.assertEqual((len(self.world.timeline.failed), checks.check.call_count), (failures, 1))
        self.cluster.restore_links.assert_called_once_with("rules")

    def test_a_replica_is_repaired_only_without_any_defect(self):
        """If this failed, bit rot that stays would count as repaired."""
        sound = {"corruptions": False, "quarantined": False, "needs_replay": False}
        self.assertFalse(disk_faults._is_intact(self.directory))
        for defect in ({}, *({name: True} for name in sound)):
            files = Mock(batches=Mock(return_value=[]), **sound | defect)
            self.patch(disk_faults, "PartitionFiles", Mock(open=Mock(return_value=files)))
            self.assertEqual(disk_faults._is_intact(self.directory), not defect)
            files.batches.assert_called_once_with(check=True)

    def test_a_node_may_refuse_a_corrupt_file_only_with_an_error_code(self):
        """If this failed, a crash on a corrupt file would pass, or the disk of a running node would be wiped."""
        for status, line, exits in ((None, "", 0), (disk_faults.FAILED, "NEB-1301", 0), (disk_faults.FAILED, "", 1)):
            self.new_world()
            self.cluster.logs["n1"] = "an earlier NEB-1301\n"
            path = Path(self.cluster.data_dir("n1"), "marks")
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(b"data")
            with partial_faults.flip_file(self.world, ["n1"], Random(1)):
                self.assertNotEqual(path.read_bytes(), b"data")
                self.cluster.processes["n1"].returncode = status
                self.cluster.logs["n1"] += line
            self.assertEqual((len(self.world.unexpected_exits), path.exists()), (exits, status is None))


def row(status, text="", node="", check=""):
    """A finding of `doctor`."""
    return {"status": status, "text": text, "node": node, "check": check}


class DiagnosisTests(WorldCase):
    NAMED = row("warn", "Its Disk hangs", "n1")

    def diagnose(self, *findings, works=lambda: True, unready=("n1",)):
        """Check a fault of n1's disk. While time passes, the probe's rounds succeed if `works`."""
        self.new_world()
        probe = diagnosis.ClientProbe(self.world)

        def sleep(_seconds):
            self.time.now += 4
            if works():
                probe.began_at = probe.ended_at = self.time.now
            self.time.now += 1

        def run(*_command, **_options):
            sleep(5)
            return SimpleNamespace(stdout=json.dumps(findings))

        self.time.sleep, self.cluster.unready = sleep, unready
        self.patch(diagnosis, "subprocess", SimpleNamespace(run=run))
        checks = Diagnosis(self.world, "hung-sync", ["n1"], Symptoms("disk", unready=True))
        checks._probe = probe
        checks.check(Random(1))
        return set(rules(self.world.violations))

    def test_the_fault_and_its_node_must_be_named(self):
        """If this failed, a storm would accept a diagnosis of another node or cause, or a hidden one."""
        self.assertEqual(self.diagnose(self.NAMED), set())
        self.assertEqual(self.diagnose(self.NAMED, unready=()), {"not diagnosed"})
        for change in ({"node": "n11"}, {"text": "Its clock is wrong"}, {"status": "ok"}):
            self.assertEqual(self.diagnose(self.NAMED | change), {"not diagnosed"})

    def test_clients_that_fail(self):
        """If this failed, a storm would pass without progress, or with a `doctor` that denies an outage."""
        self.assertEqual(self.diagnose(self.NAMED, works=bool), {"no progress"})
        for verdict in (row("ok"), row("warn", "Everything works, but")):
            self.assertEqual(self.diagnose(verdict, self.NAMED, works=bool), {"no progress", "false health"})
        once = iter([True])
        self.assertEqual(self.diagnose(self.NAMED, works=lambda: next(once, False)), {"no progress"})

    def test_progress_is_a_write_a_read_and_a_commit(self):
        """If this failed, the probe would report progress although a part of its round has failed."""
        for change in (
            {},
            {"publish_later.side_effect": TimedOut},
            {"consume.return_value": nullcontext(Mock(poll=Mock(return_value=[])))},
            {"reset_group.side_effect": TimedOut},
        ):
            self.new_world()
            client, checks = MagicMock(**change), Diagnosis(self.world, "delay", ["n1"], Symptoms())
            self.patch(diagnosis, "NebulaClient", Mock(at=Mock(return_value=client)))
            probe = checks._probe
            probe.start, probe.join, probe.stop = probe.run, Mock(), Mock(is_set=Mock(side_effect=[False, True]))
            with checks:
                self.assertEqual(rules(self.world.violations), ["no progress"] * len(change))
            self.assertTrue(client.close.called and probe.stop.set.called)

    def test_a_node_that_is_called_safe_is_killed(self):
        """If this failed, a wrong "safe to stop" would go unnoticed."""
        stopping = [row(status, "", node, "stopping") for node, status in (("n1", "ok"), ("n2", "bad"), ("n3", "ok"))]
        for needed, expected in (("n2", set()), ("n3", {"not safe to stop"})):
            diagnosis = self.diagnose(
                self.NAMED, *stopping, works=lambda n=needed: not self.cluster.processes[n].poll()
            )
            self.assertEqual((diagnosis, self.cluster.spawned, self.world.atlas.has("n3")), (expected, ["n3"], False))


def records(*keys):
    return [SimpleNamespace(key=key) for key in keys]


class ProgramTests(WorldCase):
    def without_threads(self, *classes):
        """Threads of these classes never start, and never end."""
        for cls in classes:
            self.enterContext(patch.multiple(cls, start=Mock(), join=Mock(), is_alive=Mock(return_value=True)))

    def test_the_last_worker_of_a_queue(self):
        """If this failed, a queue could lose, repeat or hold a task unnoticed."""
        for keys, lags, error, expected in (
            ([b"new"], [0, 0], None, []),
            ([], [0, 0], None, ["left undone"]),
            ([b"new", b"done"], [0, 0], None, ["done again"]),
            ([b"new"], [0, 1], None, ["held for ever", "done again"]),
            ([b"new"], [0], TimedOut, ["held for ever"]),
        ):
            queue = queue_users.StormQueue(1, "", Random)
            queue.tasks.stored([b"new", b"done"])
            queue.tasks.accepted([b"done"])
            consumer = Mock(poll=lambda timeout, keys=keys: self.time.sleep(60) or records(*keys))
            consumer.commit.side_effect = error
            self.client.consume.return_value = nullcontext(consumer)
            self.client.group_lag.return_value = [SimpleNamespace(partition=n, lag=lag) for n, lag in enumerate(lags)]
            self.assertEqual(rules(queue.judge(self.world)), expected)

    def test_only_acknowledged_tasks_must_be_done(self):
        """If this failed, the checker would expect no task, or one that was never stored."""
        self.patch(queue_users, "NebulaClient", SimpleNamespace(at=lambda _address: nullcontext(self.client)))
        for error, expected in ((None, ["left undone"]), (TimedOut, [])):
            tasks, self.client.publish_many.side_effect = RecordedTasks(), error
            writer = queue_users.TaskWriterThread("", "t", tasks, Random(1))
            writer.stop = rounds(1)
            with self.assertLogs(queue_users.log) if error else nullcontext():
                writer.run()
            self.assertEqual((rules(tasks.judge({})), tasks.open), (expected, not error))

    def test_outcomes_of_transactions(self):
        """If this failed, a commit with an unknown result would count as aborted, or an aborted one as committed."""
        self.patch(transactors, "NebulaClient", SimpleNamespace(at=lambda *_address, **_settings: self.client))
        self.patch(transactors, "log", Mock())
        self.client.transaction = nullcontext
        for draw, error, expected in (
            (0, None, TransactionOutcome.COMMITTED),
            (0, TransactionAborted, TransactionOutcome.NOT_COMMITTED),
            (0, TimedOut, TransactionOutcome.UNKNOWN),
            (1, None, TransactionOutcome.NOT_COMMITTED),
            (1, TimedOut, TransactionOutcome.NOT_COMMITTED),
        ):
            recorded, self.client.publish_later.side_effect = RecordedTransactions(), error
            rng = SimpleNamespace(random=lambda draw=draw: draw, choice=min, randrange=int)
            program = transactors.TransactionThread("w", "nebula", "", recorded, rng)
            program.stop = rounds(1)
            program.run()
            self.assertEqual(list(recorded.outcomes.values()), [expected])

    def test_transactions_are_read_back(self):
        """If this failed, a torn or open transaction, or a read of an aborted one, would pass."""
        ledger = transactors.StormLedger([], "", Random)
        ledger.recorded.begins(b"t", range(transactors.PARTITIONS))
        ledger.recorded.ended(b"t", True)
        self.client.consume.return_value = nullcontext(records(b"t"))
        self.client.open_transactions.side_effect = [Mock(partitions=[])], []
        self.assertEqual(ledger.judge(self.world), [])
        ledger._reader.seen.add(b"aborted")
        self.client.consume.return_value = nullcontext([])
        self.client.open_transactions = Mock(return_value=[Mock(partitions=[])])
        self.assertEqual(rules(ledger.judge(self.world)), ["torn", "torn", "left open"])

    def test_a_copy_is_compared_with_its_source(self):
        """If this failed, an exactly-once copy could repeat a record unnoticed."""
        self.without_threads(copiers.CopyThread)
        self.client.publish.return_value, self.client.open_transactions.return_value = {"offset": 7}, []
        self.client.group_offsets.return_value = {TopicPartition("t", n): 8 for n in range(copiers.PARTITIONS)}
        topics = {copiers.SOURCE: [b"a"], "copy-by-nebula": [b"a"], "copy-by-librdkafka": [b"a", b"a"]}
        self.client.consume = lambda topic, **_options: nullcontext(records(*topics[topic]))
        [found] = copiers.StormCopies(["nebula", "librdkafka"], "", Random).judge(self.world)
        self.assertEqual((found.rule, found.where), ("not exactly once", "copy-by-librdkafka"))

    def test_programs_that_hang(self):
        """If this failed, a storm would pass although an application never ends."""
        self.without_threads(queue_users.TaskWriterThread, queue_users.TaskWorkerThread, new_queues.SoleMember)
        self.without_threads(transactors.CommittedReader)
        queues = new_queues.NewQueues()
        queues.begin(self.world)
        for programs, count in (
            (queues, 1),
            (queue_users.StormQueue(1, "", Random), 2),
            (transactors.StormLedger([], "", Random), 1),
            (copiers.StormCopies([], "", Random), 1),
        ):
            self.assertEqual(rules(programs.rest()), ["program hangs"] * count)
        self.assertEqual(rules(queues.judge(self.world)), ["left undone"])

    def test_a_worker_that_gives_up_accepts_nothing(self):
        """If this failed, a task that is never redelivered would count as done."""
        tasks, consumer = RecordedTasks(), Mock(poll=Mock(side_effect=[records(b"a"), records(b"b")]))
        tasks.stored([b"a", b"b"])
        work = queue_work.work_on_tasks(AwaitedClient(consumer), tasks, lambda: True, Mock(side_effect=[False, True]))
        self.assertRaises(queue_work.GivesUp, finished, work)
        self.assertIn("1 tasks (b)", tasks.judge({})[0].what)

    def test_a_producer_reports_each_result(self):
        """If this failed, a failed record would count as acknowledged, or an acknowledged one would not be checked."""
        stored, failed, report = Future(), Future(), Mock()
        self.client.publish_later.side_effect = stored, failed
        with patch("nebula.client.NebulaClient.at", return_value=self.client):
            producers.NebulaProducer("", True).send("t", [(None, b"", report)] * 2)
        stored.set_result({"partition": 1, "offset": 7})
        failed.set_exception(OSError("why"))
        self.assertEqual([call.args for call in report.mock_calls], [(1, 7, ""), (-1, -1, "OSError: why")])

    def test_a_member_may_repeat_records_but_not_miss_them(self):
        """If this failed, a rebalance would be a violation, or a record that a group has skipped would be none."""
        topic, writer = self.add_topic(), self.world.history.writer("w")
        for offset in range(3):
            writer.stored(writer.send(topic.recorded), 0, offset)
        member = readers.ConsumerRun(topic, "m")
        for offset in (0, 0, 2):
            member.got(ConsumedRecord(0, offset, None, b"w %d" % offset))
        self.client.group_offsets.return_value = {TopicPartition("t", 0): 3}
        storm.ask_group(self.world, topic, "observer")
        self.assertEqual([(finding.rule, finding.offset) for finding in self.world.history.judge()], [("missed", 1)])
