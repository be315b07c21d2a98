"""Events that outlive the process, and the past that is made of them."""

import os
from itertools import product
from pathlib import Path
from typing import Any
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin import event_archive
from nebula.broker.admin.event_archive import ArchivedPeriod, EventArchive, past
from nebula.broker.admin.merged_events import recent_changes
from nebula.broker.health.monitoring.event_log import EventLog
from nebula.storage.background import ImmediateBackground
from tests.support.simulator.threads import JobsAtOnce
from tests.support.tiers import in_tier

TIER = "quick"


class MemoryTests(SynchronousTestCase):
    """One node that leads a-0 and a-1, and is started twice."""

    def setUp(self) -> None:
        self.now = 1000.0
        self.path = self.mktemp()
        self.led = {"a": [0, 1]}
        self.begin()

    def begin(self) -> None:
        self.events = EventLog("n1", lambda: self.now)
        self.memory = EventArchive(
            self.path, self.events, ImmediateBackground(), JobsAtOnce(), lambda: self.led, lambda: self.now
        )

    def past(self, since: float, until: float) -> ArchivedPeriod:
        return self.successResultOf(self.memory.past(int(since * 1000), int(until * 1000)))

    def test_another_life(self) -> None:
        """If this fails, after a restart nobody sees what led to it, or two events have one number."""
        self.events.emit("node", "one")
        self.memory.flush()
        self.events.emit("node", "two")
        self.memory.flush()
        self.begin()
        self.events.emit("node", "three")
        self.assertEqual(
            [(event["id"], event["type"]) for event in self.events.recent], [(1, "one"), (2, "two"), (3, "three")]
        )

    def test_the_past(self) -> None:
        """If this fails, the snapshot that is wound back shows leaders of another time,
        or a time without memory as a quiet one."""
        self.memory.flush()
        for time_s, kind, group in ((1005, "elected", "a-2"), (1010, "follows", "a-0"), (1020, "elected", "a-0")):
            self.now = float(time_s)
            self.events.emit("raft", kind, group=group)
        found = self.past(1012, 1030)
        self.assertEqual(
            (found.led, [event["ts"] for event in found.events], found.gaps), ({"a": [1, 2]}, [1020.0], [])
        )
        self.memory.flush()
        self.now = 1100.0
        self.begin()
        self.memory.flush()
        self.assertEqual(self.past(1015, 1200).gaps, [(1020.0, 1100.0)])
        self.assertIsNone(self.past(1050, 1200).led)
        self.assertEqual(self.past(1101, 1200).led, {"a": [0, 1]})
        self.assertEqual(self.past(500, 600), ArchivedPeriod(None, [], [], 1000.0))

    def test_bounds_and_damage(self) -> None:
        """If this fails, events fill the disk, or a torn line takes the whole memory."""
        self.patch(event_archive, "MAX_FILE_BYTES", 5000)
        for number in range(200):
            self.events.emit("node", "x", cause=f"{number} \n")
            self.memory.flush()
        self.assertLess(os.path.getsize(self.path) + os.path.getsize(f"{self.path}.old"), 11_000)
        with open(self.path, "ab") as file:
            file.write(b'1000.000 e {"id": 7, "ts\n\xff\xff 1\nx')
        self.begin()
        self.assertEqual(self.events.recent[-1]["id"], 200)
        self.assertEqual(self.past(990, 2000).kept_from, 1000.0)

    @in_tier("gate")
    def test_a_flipped_bit_costs_at_most_its_lines(self) -> None:
        """If this fails, one flipped bit in a node's history keeps it from starting,
        or makes `doctor` and the console fail on all nodes."""
        self.memory.flush()
        for group in ("a-2", "a-3", "a-4"):
            self.events.emit("raft", "elected", group=group, from_="n2", term=2)
        self.memory.flush()
        intact = Path(self.path).read_bytes()
        for position, bit in product(range(intact.index(b"a-3")), range(8)):
            flipped = intact[:position] + bytes([intact[position] ^ 1 << bit]) + intact[position + 1 :]
            with mock.patch.object(EventArchive, "_read", lambda *_: flipped):
                self.begin()
                for events in (self.events.recent, self.past(999, 1001).events):
                    self.assertEqual((events[-1]["group"], bool(recent_changes(events))), ("a-4", True))
                self.assertEqual(self.past(1001, 1002).events[1:], [])

    def test_lines_of_the_wrong_form_are_skipped(self) -> None:
        """If this failed, a corrupt line that is still JSON would make the console fail."""
        self.memory.flush()
        self.events.emit("raft", "elected", group="a-2")
        self.memory.flush()
        intact = Path(self.path).read_text()
        for old, new, led in (
            ("", "", {"a": [0, 1, 2]}),
            ('"type"', '"typo"', {"a": [0, 1]}),
            ('"a-2"', "2", {"a": [0, 1]}),
            ('"a-2"', '"a-x"', {"a": [0, 1]}),
            ('"raft"', '"group"', {"a": [0, 1]}),
            ('"raft"', "raft", {"a": [0, 1]}),
            ("[0, 1]", "1", None),
            ("1000.000", "1000x000", None),
        ):
            Path(self.path).write_text(intact.replace(old, new))
            self.assertEqual(self.past(1001, 1002).led, led, new)

    def test_the_bounds_of_a_period(self) -> None:
        """If this failed, adjacent periods would repeat or miss an event, or a rotation would lose the newest ones."""
        self.patch(event_archive, "MAX_FILE_BYTES", 1)
        for _ in range(3):
            self.now += 1
            self.events.emit("node", "x")
        self.memory.flush()
        self.assertEqual(os.stat(f"{self.path}.old").st_mode & 0o777, 0o600)
        self.assertEqual([event["ts"] for event in self.past(1001, 1002).events], [1002])
        self.patch(event_archive, "MAX_EVENTS", 2)
        found = self.past(1000, 1009)
        self.assertEqual((len(found.events), found.gaps[-1:]), (2, [(1003, 1009)]))

    def test_cost(self) -> None:
        """If this fails, a long memory is read in one piece, and the reactor waits for it."""
        job: Any = past(["1.000 s {}"] * 2000, 0.0, 9.0)
        self.assertEqual(len(list(job)), 4)
