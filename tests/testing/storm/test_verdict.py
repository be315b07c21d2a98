"""Each finding of a storm reaches its outcome and its exit status."""

import json
import os
import signal
from collections import Counter
from contextlib import nullcontext, redirect_stdout
from io import StringIO
from itertools import cycle
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import TopicPartition
from nebula.records.record import build_batch
from nebula.testing.history.judge import Violation
from nebula.testing.processes import ClusterFailed
from nebula.testing.storm import __main__ as command
from nebula.testing.storm import disk_faults, faults, machines, nodes, playing, series, shelter, storm, world, writers
from nebula.testing.storm.outcome import Outcome
from nebula.testing.storm.plan import Plan
from nebula.testing.storm.producers import ProducerKind
from nebula.wire import errors
from tests.testing.storm.scripted_world import WorldCase, rules

TIER = "quick"


def finding(rule):
    return [Violation(rule, "somewhere", "something")]


class OutcomeTests(WorldCase):
    """`Storm.run` without threads. The topic t has one partition, which gets only the last record."""

    def setUp(self):
        super().setUp()
        self.writer = Mock(stored=3, waiting=0, refused=Counter())
        self.reader = Mock(records=2, failed=Counter(), end=str)
        self.program, self.watch = Mock(rest=list, judge=lambda _world: []), Mock(ended=[])
        self.values, self.moves, self.fetch_errors = [], [], []
        self.client.publish_later = self.store
        self.client.offsets = lambda _topic: {0: (0, len(self.values))}
        self.client.nodes = lambda: [SimpleNamespace(id=1)]
        self.cluster.add_partition("t", 1)
        connection = nullcontext(SimpleNamespace(fetch=self.fetch, call=lambda *_request: {"topics": self.moves}))
        for module, name, result in (
            (storm, "StormContext", self.world),
            (storm, "Timeline", self.world.timeline),
            (storm, "Writing", self.writer),
            (storm, "Reading", self.reader),
            *((storm, name, self.program) for name in ("StormQueue", "StormLedger", "NewQueues", "StormCopies")),
            (storm, "Thread", Mock()),
            (storm, "WireClient", connection),
            (world, "WireClient", connection),
            (nodes, "NodeWatch", self.watch),
            (nodes, "find_partitions", []),
        ):
            self.patch(module, name, lambda *_arguments, result=result, **_options: result)
        self.patch(storm, "NebulaClient", Mock())
        for name in ("create", "create_kept"):
            self.patch(storm, name, AsyncMock())
        self.topic = self.add_topic()

    def store(self, _topic, _key, value, partition):
        self.values.append(value)
        return SimpleNamespace(result=lambda: {"offset": 0})

    def fetch(self, *_position):
        if self.fetch_errors:
            return {"error_code": self.fetch_errors.pop(0), "records": None, "log_start_offset": 1}
        return {"error_code": errors.NONE, "records": build_batch([(b"last", value, (), 0) for value in self.values])}

    def play(self, **settings):
        plan = Plan(**{"producers": ("nebula",), "readers": 1, "transactors": ()} | settings)
        return storm.Storm(plan, self.cluster, print).run()

    def test_a_healthy_cluster(self):
        """If this failed, a good storm would fail, or pass without having checked a record."""
        outcome = self.play()
        self.assertEqual((outcome.violations, outcome.written, outcome.read, outcome.checked), ([], 3, 2, 1))
        for thread in (self.writer, self.reader, self.watch):
            self.assertEqual([call[0] for call in thread.method_calls][:2], ["start", "stop.set"])
        self.writer.join.assert_called_once()

    def test_all_findings_are_reported(self):
        """If this failed, a storm would pass although one of its checks has found a violation."""
        self.world.timeline.failed.append("create")
        self.world.violations += finding("no progress")
        self.world.unexpected_exits.append("n1 exited")
        self.writer.configure_mock(waiting=1, refused=Counter("e"))
        self.reader.configure_mock(failed=Counter("e"), end=lambda: "in poll")
        self.program.configure_mock(rest=lambda: finding("program hangs"), judge=lambda _world: finding("torn"))
        self.watch.ended = finding("node ended")
        self.client.offsets = lambda _topic: {0: (0, 0)}
        self.cluster.processes["n3"].statuses[signal.SIGTERM] = 1
        self.cluster.logs["n2"] = "NEB-1301"
        self.patch(nodes, "from_files", lambda _cluster, _replicas: finding("damaged"))
        self.patch(storm, "require_report", lambda *_request: {"problems": ["a hole"]})
        self.assertEqual(
            ", ".join(rules(self.play(tiered=True).violations)),
            "operation failed, no progress, refused, never answered, reader failed, reader hangs, program hangs, "
            "lost, went back, tier, torn, node ended, exit code, exit code, log, damaged",
        )

    def test_faults_excuse_errors_of_clients_but_not_hangs(self):
        """If this failed, every storm with faults would fail, or none would notice a client that hangs."""
        self.writer.configure_mock(waiting=1, refused=Counter("ee"))
        self.reader.configure_mock(failed=Counter("e"), end=lambda: "in poll")
        self.cluster.logs["n2"] = "NEB-1301\nNEB-1320"
        outcome = self.play(faults=("cut",))
        self.assertEqual((rules(outcome.violations), outcome.given_up), (["never answered", "reader hangs", "log"], 2))

    def test_the_plan_is_carried_out(self):
        """If this failed, a storm would pass without its faults or programs, or hide an error of one."""

        def inline(target, args, **_options):
            return Mock(start=lambda: target(*args))

        three_rounds = Mock(wait=Mock(side_effect=cycle([False, False, False, True])))
        self.patch(storm, "Thread", inline)
        self.patch(storm, "Event", lambda: three_rounds)
        self.patch(storm, "OPERATIONS", {AsyncMock(side_effect=[None, KeyError, None]): 1})
        self.patch(faults, "play", Mock(side_effect=[True, False, KeyError]))
        self.patch(faults, "play_store_fault", Mock())
        self.cluster.old.add("n2")
        outcome = self.play(faults=["kill"], store_faults=["kill-store"], breakers=1, operators=1, transactors=["a"])
        self.assertEqual(rules(outcome.violations), ["operation failed"] * 2)
        self.assertEqual((outcome.faults, faults.play_store_fault.call_count), ({"kill": 1, "kill-store": 3}, 3))
        self.assertEqual((self.program.begin.call_count, self.cluster.spawned), (2, ["n2"]))
        self.assertIn("the onlooker", {view.observer for view in self.topic.recorded.evidence(0).views})
        storm.create_kept.assert_awaited_once()
        three_rounds.set.assert_called_once()

    def test_a_node_that_does_not_recover(self):
        """If this failed, a storm would pass with a node that never catches up."""
        self.cluster.unready.add("n3")
        self.assertEqual(rules(self.play().violations), ["not at rest"])

    def test_one_failure_must_be_tolerated(self):
        """If this failed, a storm would pass although a partition had no leader while a single node was down."""
        self.cluster.unready.add("n3")
        with self.assertRaises(ClusterFailed), disk_faults.opened(self.world, ["n1"]):
            self.fail("the disk may lose nothing yet")
        self.cluster.unready.clear()
        self.assertEqual((rules(self.play().violations), self.cluster.spawned), (["operation failed"], ["n1"]))

    def test_a_move_that_does_not_end(self):
        """If this failed, a storm would pass with a reassignment that is stuck."""
        self.moves.append("t")
        self.assertEqual(rules(self.play().violations), ["not at rest"])

    def test_a_partition_without_a_leader(self):
        """If this failed, such a partition would be read as empty."""
        self.client.offsets = lambda _topic: {0: (0, -1)}
        storm.ask_offsets(self.world, self.topic, "observer")
        self.assertEqual((rules(self.play().violations), self.world.history.judge()), (["not at rest"], []))

    def test_reading_back_survives_elections_and_retention(self):
        """If this failed, records would be missed or counted twice in the final check."""
        self.values, self.fetch_errors = [b"w 0", b"w 1"], [errors.NOT_LEADER_OR_FOLLOWER, errors.OFFSET_OUT_OF_RANGE]
        start, records = storm.read_all(self.world, "t", 0, 0, 2)
        self.assertEqual((start, list(map(str, records))), (1, ["w:1"]))

    def test_offsets_that_go_back(self):
        """If this failed, the checker would not learn of the offsets that the cluster reports."""
        self.topic.read = True
        self.topic.group.committed("member", 0, 2)
        self.client.group_offsets.return_value = {TopicPartition("t", 0): 1, TopicPartition("other", 0): 0}
        storm.ask_group(self.world, self.topic, "observer")
        storm.write_last(self.world)
        self.topic.recorded.trim(0, 1)
        self.topic.recorded.trimmed(0, 1)
        self.values.clear()
        storm.ask_offsets(self.world, self.topic, "observer")
        self.assertEqual(rules(self.world.history.judge()), ["went back"] * 3)

    def test_all_records_must_be_uploaded(self):
        """If this failed, a storm would pass although uploads have stopped."""
        self.topic.configure(storm.TIER_CONFIGS)
        self.client.offsets, row = lambda _topic: {0: (1, 5)}, {"partition": 0, "uploaded": 5, "local_start": 3}
        self.patch(storm, "require_report", lambda *_request: {"partitions": [row]})
        self.assertEqual(storm.wait_for_uploads(self.world), 2)
        row["uploaded"] = 4
        self.assertRaises(ClusterFailed, storm.wait_for_uploads, self.world)

    def test_one_partition_delays_the_final_checks(self):
        """If this failed, a partition without a leader or with a pending upload would not be checked."""
        self.topic.configure(storm.TIER_CONFIGS)
        rows = [{"partition": n, "uploaded": 5, "local_start": 0} for n in range(2)]
        self.patch(storm, "require_report", lambda *_request: {"partitions": rows})
        for second, phrase in (((0, 6), "is uploaded"), ((-1, 5), "has a leader")):
            self.client.offsets = {"t": {0: (0, 5), 1: second}}.get
            self.assertRaisesRegex(ClusterFailed, phrase, storm.wait_for_uploads, self.world)

    def test_only_librdkafka_may_repeat_a_record_in_a_new_epoch(self):
        """If this failed, duplicates of other idempotent producers would be excused."""
        self.values = [b"nebula-0 0", b"librdkafka-1 0"]
        _start, records = storm.read_all(self.world, "t", 0, 0, 2)
        self.assertEqual([record.epoch for record in records], [0, -1])


class WriterTests(WorldCase):
    def test_results_of_records(self):
        """If this failed, the checker would not know of an acknowledged record, or take a failed one for it."""
        topic, rows, shared = self.add_topic(), [], self.world
        rng = SimpleNamespace(choice=lambda among: among[-1], randrange=int)
        writing = writers.Writing("kind", "w", shared.history, "", shared.topics, shared.timeline, rng)
        producer = Mock(send=lambda _topic, sent: rows.extend(sent), serve=lambda _seconds: writing.stop.set())
        self.patch(writers, "PRODUCERS", {"kind": ProducerKind(lambda *_arguments: producer, True, "")})
        writing.run()
        producer.close.assert_called_once()
        reports = (report for _key, _value, report in rows)
        for result in ((0, 0, ""), (0, -1, ""), (-1, -1, "_UNKNOWN_TOPIC")):
            next(reports)(*result)
        topic.again = True
        for error in ("_UNKNOWN_TOPIC", "other"):
            next(reports)(-1, -1, error)
        shared.topics.end(topic)
        next(reports)(-1, -1, "deleted")
        self.assertEqual((writing.stored, writing.refused.total(), writing.waiting), (2, 2, len(rows) - 6))
        self.assertEqual(list(map(str, topic.recorded.evidence(0).acknowledged)), ["w.0:0"])
        self.assertTrue(shared.history.writers["w.0"].once and shared.history.writers["w.0"].ordered)


class ExitStatusTests(SynchronousTestCase):
    def setUp(self):
        self.directory = Path(self.mktemp())
        self.output = self.enterContext(redirect_stdout(StringIO()))

    def main(self, seeds):
        return command.main(["--seeds", seeds, "--faults", "kill", "--directory", str(self.directory)])

    def test_one_storm(self):
        """If this failed, a storm with a violation would exit with status 0."""
        self.patch(playing, "sheltered", lambda work: work(shelter.Privileges()))
        self.patch(playing, "logging", Mock())
        self.patch(machines, "Machines", MagicMock())
        self.patch(storm, "Storm", Mock())
        for violations, status, verdict in (([], 0, "nothing was broken"), (finding("lost"), 1, "1 VIOLATIONS")):
            storm.Storm().run.return_value = Outcome(Plan(), violations=violations)
            self.assertEqual(self.main("1"), status)
            self.assertIn(verdict, self.output.getvalue())
            self.assertEqual(len(json.loads((self.directory / "1/outcome.json").read_text())["violations"]), status)

    def test_a_series(self):
        """If this failed, a series would forget a failed or crashed storm, or delete its files."""
        started, usage = [], SimpleNamespace(ru_utime=0, ru_stime=0)

        def start(order):
            """Storm 3 crashes, and storm 4 finds a violation."""
            os.mkdir(order.directory)
            started.append(order.seed)
            row = {"seed": order.seed, "faults": {}, "acknowledged": 1, "checked": 1}
            if order.seed != 3:
                row["violations"] = {"lost": 1} if order.seed == 4 else {}
                Path(order.directory, "outcome.json").write_text(json.dumps(row))
            return order.seed

        system = SimpleNamespace(**vars(os) | {"wait4": lambda *_any: (started[-1], 0, usage), "kill": Mock()})
        for name, value in {"_start": start, "os": system, "prepare_nodes": int, "import_module": str}.items():
            self.patch(series, name, value)
        self.assertEqual([self.main(seeds) for seeds in ("1-2", "1-3", "4-5", "1-2")], [0, 1, 1, 1])
        self.assertEqual((started, sorted(os.listdir(self.directory))), ([1, 2, 3, 4, 5], ["3", "4", series.RESULTS]))

    def test_the_status_of_the_storms_process(self):
        """If this failed, a storm that raises an exception would exit with status 0."""
        for module in ("os", "sys"):
            self.patch(shelter, module, MagicMock())
        cases = (0, 0), (1, 1), (KeyError, 1), (KeyboardInterrupt, 130), (SystemExit(3), 3), (SystemExit("text"), 1)
        for result, status in cases:
            shelter._exit_with(Mock(side_effect=[result]))
            self.assertEqual(shelter.os._exit.call_args.args, (status,))

    def test_only_missing_namespaces_cause_another_attempt(self):
        """If this failed, a failed storm would be played again, and could pass then."""
        self.patch(shelter, "_fork", Mock())
        self.patch(shelter, "_wait_for", Mock(side_effect=[shelter.NAMESPACES_UNAVAILABLE, 1, 0]))
        self.assertEqual(shelter.sheltered(Mock()), 1)
