"""IDs and versions under all faults, judged by the simulator, by a storm's programs and by Porcupine.

Each judge also gets the history of a leader with a planted bug.
"""

import json
from contextlib import nullcontext
from dataclasses import asdict
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock, patch

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.conditions.id_tables import IdTable
from nebula.broker.kafka.conditions.log_slices import LogSlices
from nebula.records.ids import RecordScan
from nebula.testing import Broker
from nebula.testing.processes import eventually
from nebula.testing.storm import appenders
from nebula.testing.storm.awaited import AwaitedClient
from tests.support.simulator.cluster.events import EventWorld
from tests.support.simulator.invariants import SimulationFailed
from tests.support.tools import run
from tests.system.interop.go_program import program

TIER = "full"
NEEDS = ("go",)
ALSO_TESTS = ("broker/kafka", "testing/history", "testing/storm")


def forgetting_ids():
    return patch.object(IdTable, "find", lambda _self, _record_id: None)


def overlooking_keys():
    read = LogSlices.read

    async def read_without_records(slices, offset, skipped=0):
        records, end = await read(slices, offset, skipped)
        return records if skipped else RecordScan([]), end  # only the table of IDs skips batches

    return patch.object(LogSlices, "read", read_without_records)


BUGS = {"ID twice": (forgetting_ids, "Illegal ID"), "two winners": (overlooking_keys, "Illegal key")}
"""For each rule, a bug that breaks it, and the beginning of Porcupine's verdict."""


def ask_porcupine(world):
    calls = [asdict(call) for call in world.appends.calls.values()]
    history = {"calls": calls, "stored": [record.text() for record in world.records]}
    return run([program("porcupine")], json.dumps(history).encode())[0].decode().strip()


class SimulatorTests(SynchronousTestCase):
    def test_seeds_hold(self):
        """If this failed, some order of faults and added partitions would store an ID twice, or give two winners."""
        outcomes, partitions = set(), set()
        for seed in range(1, 5):
            (world := EventWorld(seed)).run()
            self.assertEqual(ask_porcupine(world), "Ok", seed)
            outcomes |= {call.outcome for call in world.appends.calls.values()}
            partitions |= {record.partition for record in world.records}
        self.assertLessEqual({"stored", "duplicate", "conflict"}, outcomes)
        self.assertGreater(len(partitions), 2)

    def test_planted_bugs(self):
        """If this failed, the simulator or Porcupine would accept a broken promise."""
        for rule, (plant, verdict) in BUGS.items():
            world = EventWorld(3, 2.0)
            with plant():
                self.assertIn(f"{rule}: ", str(self.assertRaises(SimulationFailed, world.run)))
            self.assertStartsWith(ask_porcupine(world), verdict)


class StormTests(SynchronousTestCase):
    def broken_rules(self, plant):
        """Run the programs of a storm on nodes in this process, in which a bug can be planted."""
        with Broker(3) as broker, plant(), patch.object(appenders, "PAUSE_S", 0.002):
            client = broker.client()
            world = SimpleNamespace(client=client, admin=AwaitedClient(client), timeline=Mock())
            programs = appenders.StormAppenders(4, broker.bootstrap, Random)
            programs.begin(world)
            eventually("enough calls", lambda: len(programs.appends.calls) > 400)
            return {each.rule for each in (*programs.rest(), *programs.judge(world))}

    def test_planted_bugs(self):
        """If this failed, a storm would accept a broken promise, or report one that is kept."""
        self.assertEqual(self.broken_rules(nullcontext), set())
        for rule, (plant, _verdict) in BUGS.items():
            self.assertIn(rule, self.broken_rules(plant))
