"""The work of a node's garbage collections, and the garbage that they leave."""

import gc
import sys
from typing import NamedTuple
from unittest.mock import Mock
from weakref import WeakSet

from twisted.trial.unittest import SynchronousTestCase

from nebula import native
from nebula.broker.process import garbage
from nebula.broker.process.garbage import HEAP_CHECK_TICKS, HEAP_CHECKS, MAX_MIDDLE_OBJECTS, GarbageCollection
from nebula.cluster.groups import Committed
from nebula.model import Position
from tests.native.test_functions import compiled_extension

TIER = "quick"


class Cycle:
    __slots__ = ("__weakref__", "own")

    def __init__(self):
        self.own = self


class Row(NamedTuple):
    content: object


class RowWithAttributes(Row):
    pass


class UntrackingTests(SynchronousTestCase):
    def tracked_afterwards(self, objects):
        compiled_extension().untrack_tuples(objects.copy, "start", {})
        return list(map(gc.is_tracked, objects))

    def test_tuples_of_plain_values(self):
        """If this failed, collections would examine the positions and offsets of all active partitions."""
        position = Position(1, 2)
        objects = [position, (position, "a", None), Row(position), Committed(1, 2, "", 3)]
        self.assertEqual(self.tracked_afterwards(objects), [False] * 4)

    def test_possible_cycles_stay_tracked(self):
        """If this failed, a cycle through a tuple would never be freed."""
        objects = [[1], Row([]), Row({}), Row(Cycle()), Row(([],)), RowWithAttributes(1), Row(RowWithAttributes(1))]
        self.assertEqual(self.tracked_afterwards(objects), [True] * 7)

    def test_an_unfinished_tuple(self):
        """If this failed, a collection could crash the node, or hide a cycle through a tuple's later items."""
        untrack = compiled_extension().untrack_tuples

        def items():
            yield 1
            untrack(lambda: gc.get_objects(0), "start", {})
            yield from [[]] * 9

        self.assertTrue(gc.is_tracked(tuple(items())))


class CollectionTests(SynchronousTestCase):
    if not gc.get_threshold()[garbage.OLDEST]:
        skip = "this Python's collector does not have three generations"

    def setUp(self):
        self.patch(native, "EXTENSION", compiled_extension())
        self.replicas, self.examined = 1000, []
        self.service = GarbageCollection(Mock(), lambda: self.replicas)
        self.service.startService()
        self.addCleanup(self.service.stopService)
        gc.collect(garbage.MIDDLE)
        gc.disable()
        self.addCleanup(gc.enable)
        gc.callbacks.append(self.count_examined)
        self.addCleanup(gc.callbacks.remove, self.count_examined)

    def count_examined(self, phase, details):
        if phase == "start":
            self.examined.append(sum(len(gc.get_objects(each)) for each in range(details["generation"] + 1)))

    def test_replaced_positions_are_not_examined(self):
        """If this failed, a collection would take the longer, the more partitions have traffic."""
        positions = {}
        for step in range(40):
            positions[step % 20] = [Position(step, offset) for offset in range(500)]
            self.service.collect_youngest()
            self.service.tick()
        gc.collect(garbage.MIDDLE)
        self.assertLess(max(self.examined), 200)

    def test_garbage_that_has_survived_a_collection(self):
        """If this failed, closed connections would fill the memory, or be collected in one long pause."""
        alive = WeakSet()
        for _ in range(500):
            connections = [Cycle() for _ in range(20)]
            alive.update(connections)
            self.service.collect_youngest()
        self.assertLess(len(alive), MAX_MIDDLE_OBJECTS)
        self.assertLess(max(self.examined), 2 * MAX_MIDDLE_OBJECTS)

    def full_collections(self, blocks, checks):
        generations = []
        self.patch(gc, "collect", generations.append)
        self.patch(sys, "getallocatedblocks", lambda: blocks)
        for _ in range(checks * HEAP_CHECK_TICKS):
            self.service.tick()
        return generations.count(garbage.OLDEST)

    def test_a_heap_that_stays_doubled_is_collected_once(self):
        """If this failed, old cycles would never be freed, or a backlog or live objects would cause long pauses."""
        steps = (100, 1), (200, HEAP_CHECKS), (900, HEAP_CHECKS - 1), (100, 1), (201, HEAP_CHECKS), (201, HEAP_CHECKS)
        self.assertEqual([self.full_collections(*step) for step in steps], [0, 0, 0, 0, 1, 0])

    def test_more_replicas_explain_growth(self):
        """If this failed, a large topic would cause a long pause, or topics that come and go would hide garbage."""
        for self.replicas, blocks, expected in ((10, 100, 0), (90, 900, 0), (10, 900, 0), (90, 2000, 1)):
            self.assertEqual(self.full_collections(blocks, HEAP_CHECKS), expected)
