"""One storm from its beginning to its verdict."""

import signal
import time
from collections import Counter
from collections.abc import Callable, Coroutine
from contextlib import suppress
from itertools import cycle
from random import Random
from threading import Event, Thread
from typing import Any

from nebula.client import NebulaClient
from nebula.client.reports import require_report
from nebula.model import NebulaError
from nebula.records.batch import Header, walk
from nebula.records.record import read_records
from nebula.testing.history.evidence import KnownRecord
from nebula.testing.history.judge import Violation
from nebula.testing.history.recorder import History
from nebula.testing.history.values import decode, encode
from nebula.testing.processes import eventually
from nebula.testing.storm import faults, nodes, operations
from nebula.testing.storm.appenders import StormAppenders
from nebula.testing.storm.atlas import Atlas
from nebula.testing.storm.awaited import finished
from nebula.testing.storm.copiers import StormCopies
from nebula.testing.storm.diagnosis import create_probe_topic
from nebula.testing.storm.machines import Machines
from nebula.testing.storm.new_queues import NewQueues
from nebula.testing.storm.operations import create, create_kept
from nebula.testing.storm.outcome import Outcome
from nebula.testing.storm.plan import Plan
from nebula.testing.storm.producers import DELIVERY_S
from nebula.testing.storm.queue_users import StormQueue
from nebula.testing.storm.readers import Reading
from nebula.testing.storm.timeline import Timeline
from nebula.testing.storm.topics import OperatedTopic, OperatedTopics
from nebula.testing.storm.transactors import StormLedger
from nebula.testing.storm.world import READY_S, StormContext
from nebula.testing.storm.writers import Writing
from nebula.testing.wireclient import WireClient
from nebula.wire import errors

TIER_CONFIGS = {
    "remote.storage.enable": "true",
    "local.retention.ms": "1000",
    "nebula.tier.upload.ms": "1000",
    "segment.ms": "3000",
}
"""Records leave the disks within seconds, so that most reads are served from the bucket."""


class Storm:
    """Starts clients, operations and faults, stops them when the time is up, and checks everything."""

    def __init__(self, plan: Plan, cluster: Machines, write: Callable[[float, str], object]) -> None:
        self._plan = plan
        atlas = Atlas(cluster.names)
        self._timeline = Timeline(write, atlas.calm_since)
        self._client = NebulaClient.at(cluster.bootstrap)
        topics, history = OperatedTopics(not plan.auto_create), History(self._timeline.now)
        topics.tier_configs = TIER_CONFIGS if plan.tiered else {}
        self._world = StormContext(
            cluster, self._client, topics, self._timeline, atlas, history, plan.copies, plan.kept_partitions
        )
        self._ending = Event()
        clients = (cluster.bootstrap, topics, self._timeline)
        self._writing = [
            Writing(kind, f"{kind}-{number}", history, *clients, self._rng(f"writer {number}"))
            for number, kind in enumerate(plan.producers)
        ]
        self._reading = [
            Reading(f"r{number}", number % 2 == 1, plan.consumers, *clients, self._rng(f"reader {number}"))
            for number in range(plan.readers)
        ]
        self._programs: list[StormLedger | StormQueue | NewQueues | StormCopies | StormAppenders] = []
        if plan.link_outages:
            self._programs += [
                StormLedger(plan.transactors, cluster.bootstrap, self._rng, plan.coordinator_partitions),
                NewQueues(),
                StormCopies(plan.transactors, cluster.bootstrap, self._rng),
            ]
        elif plan.transactors:
            self._programs.append(StormLedger(plan.transactors, cluster.bootstrap, self._rng))
        if plan.workers:
            self._programs.append(StormQueue(plan.workers, cluster.bootstrap, self._rng))
        if plan.appenders:
            self._programs.append(StormAppenders(plan.appenders, cluster.bootstrap, self._rng))
        work = [(self._operate, f"operator {number}") for number in range(plan.operators)]
        work += [(self._inject_faults, f"fault {number}") for number in range(plan.breakers if plan.faults else 0)]
        work += [(self._inject_store_faults, "store faults")] if plan.store_faults else []
        work.append((self._watch_offsets, "onlooker"))
        self._threads = [Thread(target=call, args=(self._rng(name),), name=name, daemon=True) for call, name in work]
        self._watch = nodes.NodeWatch(cluster, atlas)
        self._faults: Counter[str] = Counter()

    def _rng(self, name: str) -> Random:
        return Random(f"{self._plan.seed} {name}")

    def run(self) -> Outcome:
        """Run the whole storm. What went wrong is in the outcome."""
        if "aiokafka" in self._plan.producers:
            import aiokafka  # noqa: F401  # its modules cannot be imported by two threads at once

        rng = self._rng("first topics")
        for make in (create_kept, create):
            finished(make(self._world, rng))
        if self._plan.partial:
            create_probe_topic(self._world)
        for programs in self._programs:
            programs.begin(self._world)
        outcome = Outcome(self._plan, self._world.cluster.directory)
        for thread in (self._watch, *self._writing, *self._reading, *self._threads):
            thread.start()
        time.sleep(self._plan.seconds)
        outcome.violations += self._stop_workload(outcome)
        try:
            outcome.violations += self._judge(outcome)
            for programs in self._programs:
                outcome.violations += programs.judge(self._world)
        except (NebulaError, OSError) as failed:
            outcome.violations.append(Violation("not at rest", "cluster", str(failed)))
        self._client.close()
        outcome.violations += self._stop()
        outcome.written = sum(writing.stored for writing in self._writing)
        outcome.read = sum(reading.records for reading in self._reading)
        outcome.sizes, outcome.faults = self._watch.rows, self._faults
        outcome.operations, outcome.undecided = self._timeline.done, self._timeline.undecided
        for kind in faults.FAULTS:
            del outcome.operations[kind]
        return outcome

    def _operate(self, rng: Random) -> None:
        # Writers may wait a minute for the records of a deleted topic,
        # which would delay the check that the copies commit again.
        kinds = [kind for kind in OPERATIONS if not (kind is operations.delete and self._plan.link_outages)]
        weights = [OPERATIONS[kind] for kind in kinds]
        while not self._ending.wait(rng.random() * self._plan.pause_s):
            kind = rng.choices(kinds, weights)[0]
            try:
                finished(kind(self._world, rng))
            except Exception as error:
                self._timeline.failed.append(f"{kind.__name__}: {type(error).__name__}: {error}")

    def _inject_faults(self, rng: Random) -> None:
        while not self._ending.wait(rng.uniform(0.5, self._plan.fault_pause_s)):
            kind = rng.choice(self._plan.faults)
            try:
                if faults.play(self._world, kind, rng):
                    self._faults[kind] += 1
            except Exception as error:
                self._timeline.failed.append(f"{kind}: {type(error).__name__}: {error}")

    def _inject_store_faults(self, rng: Random) -> None:
        kinds = cycle(self._plan.store_faults)
        while not self._ending.wait(rng.uniform(2.0, self._plan.pause_s * 2)):
            kind = next(kinds)
            faults.play_store_fault(self._world, kind, rng)
            self._faults[kind] += 1

    def _watch_offsets(self, rng: Random) -> None:
        """Query offsets periodically. They must never decrease, and must cover everything acknowledged before."""
        while not self._ending.wait(rng.uniform(0.5, 2.0)):
            live = self._world.topics.live()
            try:
                if live:
                    rng.choice((ask_group, ask_offsets))(self._world, rng.choice(live), "the onlooker")
            except NebulaError:
                pass  # the topic was deleted meanwhile, or no node can respond now

    def _stop_workload(self, outcome: Outcome) -> list[Violation]:
        """End operations, faults and clients. Return what failed or did not end."""
        self._timeline.note("the storm ends: faults are healed, and operations, writers and readers finish")
        self._ending.set()
        if not self._world.cluster.old:
            self._stop_clients()
        for thread in self._threads:
            thread.join(READY_S * 2)
        faults.finish_upgrade(self._world)  # while clients continue
        self._stop_clients()
        violations = [Violation("operation failed", "cluster", text) for text in self._timeline.failed]
        violations += self._world.violations
        for writing in self._writing:
            writing.join(DELIVERY_S + 60)
            if self._plan.faults:
                outcome.given_up += writing.refused.total()
            else:
                refused = writing.refused.items()
                violations += [Violation("refused", writing.name, f"{n} records: {text}") for text, n in refused]
            if writing.waiting:
                violations.append(Violation("never answered", writing.name, f"{writing.waiting} records"))
        for reading in self._reading:
            hangs = reading.end()
            if not self._plan.faults:
                failed = reading.failed.items()
                violations += [Violation("reader failed", reading.name, f"{n} times: {text}") for text, n in failed]
            if hangs:
                violations.append(Violation("reader hangs", reading.name, hangs))
        for programs in self._programs:
            violations += programs.rest()
        return violations

    def _stop_clients(self) -> None:
        for stop in [client.stop for client in self._writing] + [client.stop for client in self._reading]:
            stop.set()

    def _judge(self, outcome: Outcome) -> list[Violation]:
        """Read everything and judge it, once no partition moves any more."""
        self._timeline.note("the nodes come to rest")
        for name in self._world.cluster.names:
            eventually(f"{name} has all records", lambda: self._world.is_ready(name), READY_S)
        eventually("all moves done", lambda: not self._world.reassignments(), CALM_S)
        self._timeline.note("each partition gets a last record, and everything is read back")
        write_last(self._world)
        outcome.cold = wait_for_uploads(self._world)
        outcome.checked = read_back(self._world)
        return [*self._world.history.judge(), *(tier_problems(self._world) if self._plan.tiered else ())]

    def _stop(self) -> list[Violation]:
        """Stop the nodes, and check their exit codes, logs and files."""
        self._watch.stop.set()
        self._watch.join()
        self._watch.sample()
        self._timeline.note("the nodes are stopped, and their files compared")
        cluster, replicas = self._world.cluster, self._world.replicas()
        time.sleep(2)  # until followers know the last commit
        violations = list(self._watch.ended)
        violations += [
            Violation("exit code", name, f"{code} at the end") for name in cluster.names if (code := cluster.stop(name))
        ]
        violations += [Violation("exit code", "cluster", text) for text in self._world.unexpected_exits]
        return [
            *violations,
            *nodes.from_logs(cluster, self._plan.reported, self._plan.partial, self._plan.makes_unfit),
            *nodes.from_files(cluster, replicas),
        ]


# The operations of a storm that need real processes. Those that every cluster knows are in `operations.py`.

RESTART_TIMEOUT_S = 60.0
"""A restarted node is ready after this time at the latest, even on a busy cluster."""


async def restart(world: StormContext, rng: Random) -> None:
    """Stop one node as a supervisor does, and start it again, as in a rolling restart."""
    names = world.atlas.take(rng, alone=True)
    if not names:
        return
    (name,) = names
    try:
        with world.timeline.doing("restart", name):
            for each in world.cluster.names:
                _wait_until_ready(world, each)
            began = time.monotonic()
            code = world.stop_node(name, signal.SIGTERM)
            world.timeline.note(f"   {name} exited with status {code} after {time.monotonic() - began:.1f} s")
            if code:
                world.unexpected_exits.append(f"{name} exited with status {code} after SIGTERM")
            time.sleep(rng.choice((0.0, 1.0, 5.0)))
            world.cluster.spawn(name)
            _wait_until_ready(world, name)
    finally:
        world.atlas.give(names)


def _wait_until_ready(world: StormContext, name: str) -> None:
    """Wait for a node's `readyz` page, as a rolling restart does. If that takes long, the time line says why."""
    began, reason = time.monotonic(), "it does not listen yet"

    def is_ready() -> bool:
        nonlocal reason
        missing = world.unready_reasons(name)
        reason = missing or reason
        return not missing

    try:
        eventually(f"{name} ready", is_ready, RESTART_TIMEOUT_S)
    finally:
        if time.monotonic() - began > 1:
            world.timeline.note(f"   waited {time.monotonic() - began:.1f} s for {name}; the last reason was: {reason}")


async def measure(world: StormContext, _rng: Random) -> None:
    """Ask all nodes for their metrics, as a monitor does."""
    with world.timeline.doing("measure", "all nodes"):
        for name in world.cluster.names:
            if not world.atlas.has(name):
                with suppress(OSError):  # its fault began just now
                    world.cluster.fetch_page(name, "metrics")


OPERATIONS: dict[Callable[[Any, Random], Coroutine[Any, Any, None]], int] = {
    **operations.OPERATIONS,
    restart: 2,
    measure: 2,
}
"""All operations of a storm, and how often each is drawn, in relation to the others."""


# Queries of what the cluster has stored, during the storm and after it. Their results go into the history.

CALM_S = 180.0
"""The seconds that a healed cluster may need until every partition has a responsive leader, on a busy machine."""


def write_last(world: StormContext) -> None:
    """Write a record to each partition. A cluster that was healed takes them all.

    :raises NebulaError: it does not.
    """
    sender = world.history.writer("last")
    waiting = []
    for topic in world.topics.live():
        for partition in _offsets(world, topic):
            number = sender.send(topic.recorded, b"last")
            value = encode("last", number, 20)
            waiting.append(
                (number, partition, world.client.publish_later(topic.name, b"last", value, partition=partition))
            )
    for number, partition, stored in waiting:
        sender.stored(number, partition, stored.result()["offset"])


def _offsets(world: StormContext, topic: OperatedTopic) -> dict[int, tuple[int, int]]:
    """The partitions' start and end offsets, once each has a leader that reports them."""

    def known() -> dict[int, tuple[int, int]] | None:
        found = world.client.offsets(topic.name)
        return found if all(min(row) >= 0 for row in found.values()) else None

    return eventually(f"each partition of {topic.name} has a leader", known, CALM_S)


def wait_for_uploads(world: StormContext) -> int:
    """Wait until all records of the tiered topics are uploaded.
    Return the number of offsets that are only in the bucket.

    :raises ClusterFailed: uploads do not resume.
    """
    cold = 0
    for topic in world.topics.live():
        offsets = _offsets(world, topic) if topic.is_tiered else {}

        def uploaded() -> dict[int, dict[str, Any]] | None:
            reports = [
                require_report(world.client, f"tier/topics/{topic.name}", node.id) for node in world.client.nodes()
            ]
            rows = {row["partition"]: row for report in reports for row in report["partitions"]}
            return rows if all(rows[number]["uploaded"] >= high for number, (_low, high) in offsets.items()) else None

        rows = eventually(f"{topic.name} is uploaded", uploaded, CALM_S) if offsets else {}
        cold += sum(max(0, rows[number]["local_start"] - low) for number, (low, _high) in offsets.items())
    return cold


def tier_problems(world: StormContext) -> list[Violation]:
    """The problems that `nebula tier check` reports."""
    return [
        Violation("tier", f"node {node.id}", problem)
        for node in world.client.nodes()
        for problem in require_report(world.client, "tier/check", node.id, CALM_S)["problems"]
    ]


def read_back(world: StormContext) -> int:
    """Add all stored records and the groups' offsets to the history. Returns the number of records.

    :raises ClusterFailed: a partition has no leader, or cannot be read to its end.
    """
    count = 0
    for topic in world.topics.live():
        ask_group(world, topic, "the last reader")
        for partition, (low, high) in sorted(_offsets(world, topic).items()):
            low, stored = read_all(world, topic.name, partition, low, high)
            topic.recorded.read_back(partition, low, high, stored)
            count += len(stored)
    return count


def ask_group(world: StormContext, topic: OperatedTopic, observer_name: str) -> None:
    """Fetch the committed offsets of a topic's group, and add them to the history."""
    with topic.setting:
        group = topic.group
        if not topic.read:
            return
        for partition in range(topic.partitions):
            group.ask(observer_name, partition)
        for tp, offset in world.client.group_offsets(group.name).items():
            if tp.topic == topic.name:
                group.fetched(observer_name, tp.partition, offset)


def ask_offsets(world: StormContext, topic: OperatedTopic, observer_name: str) -> None:
    """Fetch the start and end offsets of a topic's partitions, and add them to the history."""
    observers = {partition: topic.recorded.observer(observer_name, partition) for partition in range(topic.partitions)}
    for observer in observers.values():
        observer.ask()
    for partition, (low, high) in world.client.offsets(topic.name).items():
        if partition in observers and low >= 0 and high >= 0:
            observers[partition].starts(low)
            observers[partition].ends(high)


def read_all(world: StormContext, topic: str, partition: int, low: int, high: int) -> tuple[int, list[KnownRecord]]:
    """Read the records from offset `low` to `high` from the leader.

    Also returns where they begin, because retention may delete some of them meanwhile.
    """
    found: list[KnownRecord] = []
    at = low

    def read_to_end() -> bool:
        nonlocal at, low
        leader = world.cluster.leader_of(topic, partition, CALM_S)
        with WireClient(world.cluster.client_address(leader)) as client:
            while at < high:
                row = client.fetch(topic, partition, at)
                if row["error_code"] == errors.OFFSET_OUT_OF_RANGE and row["log_start_offset"] > at:
                    low = at = row["log_start_offset"]
                    found.clear()
                elif row["error_code"]:
                    return False
                for start, header in walk(row["records"] or b""):
                    if not header.is_control:
                        records = [record for record in read_records(row["records"], start) if record.offset >= at]
                        found.extend(
                            _with_epoch(decode(record.offset, record.key, record.value or b""), header)
                            for record in records
                        )
                    at = max(at, header.end_offset)
        return True

    eventually(f"{topic}-{partition} read from {low} to {high}", read_to_end, CALM_S)
    return low, found


def _with_epoch(record: KnownRecord, header: Header) -> KnownRecord:
    """Add the producer epoch to a record of librdkafka.

    It begins a new epoch whenever a record fails, such as one for a deleted topic (docs/clients.md).
    """
    return record._replace(epoch=header.producer_epoch) if record.writer.startswith("librdkafka") else record
