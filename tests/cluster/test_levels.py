"""Levels: the formats that a cluster writes during an upgrade, and the features that it does not use yet."""

import json
from dataclasses import replace
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.upkeep.retention import policy_of
from nebula.cluster.access.users import DropCredential
from nebula.cluster.commands import (
    CreateTopic,
    DeleteTopic,
    EditConfigs,
    FinalizeLevel,
    RegisterNode,
    SetConfigs,
    encode,
)
from nebula.cluster.configs import DEFINITIONS
from nebula.cluster.needed_levels import needed_level
from nebula.cluster.state import ClusterState
from nebula.levels import NEWEST, OLDEST
from nebula.model import DecodeError

TIER = "quick"

NODE = RegisterNode("n1", "i1", "10.0.0.1", 5001, (("10.0.0.1", 7001),), 1, ("10.0.0.1", 6001))


def state_of(*commands: object) -> ClusterState:
    """The state after these commands."""
    state = ClusterState()
    for command in commands:
        state.apply(encode(command))  # type: ignore[arg-type]
    return state


class FinalizedLevelTests(SynchronousTestCase):
    """The level of a cluster's state."""

    def test_the_first_registration_sets_the_level(self) -> None:
        """If this failed, a node would write into an older cluster what its other nodes cannot read,
        or a new one would lack features."""
        self.assertEqual(state_of(replace(NODE, raft=None)).level, 1)
        self.assertEqual(state_of(NODE).level, 2)
        self.assertEqual(state_of(replace(NODE, founded=3)).level, 3)
        upgraded = state_of(replace(NODE, raft=None), replace(NODE, founded=3), replace(NODE, name="n2", founded=3))
        self.assertEqual(upgraded.level, 1, "only the first registration of all founds a cluster")

    def test_the_level_only_rises(self) -> None:
        """If this failed, a command that was sent twice could take away what is in use."""
        state = state_of(replace(NODE, raft=None))
        self.assertFalse(state.finalized(NEWEST) or state.is_migrated)
        state.apply(encode(FinalizeLevel(NEWEST)))
        state.apply(encode(FinalizeLevel(OLDEST)))
        self.assertTrue(state.finalized(NEWEST) and state.is_migrated)
        self.assertEqual(ClusterState.decode(state.encode()).level, NEWEST)

    def test_a_delay_by_groups_ends_seven_days_after_the_upgrade(self) -> None:
        """If this failed, `nebula upgrade` would delete unread records at once, or a limit would never erase them."""
        state, week_ms = state_of(replace(NODE, raft=None)), 7 * 86_400_000
        state.apply(encode(FinalizeLevel(NEWEST, 1000)))
        state.apply(encode(FinalizeLevel(NEWEST, 5000)))
        state, topic = ClusterState.decode(state.encode()), mock.Mock(own={})
        delays = [policy_of(topic, {}, state, now_ms).delay_ms for now_ms in (999 + week_ms, 1000 + week_ms)]
        self.assertEqual(delays, [-1, week_ms])

    def test_an_access_command_raises_the_level_to_two(self) -> None:
        """If this failed, a node would load a snapshot without the current users, and admit everyone."""
        self.assertEqual(state_of(replace(NODE, raft=None), DropCredential("ann", "SCRAM-SHA-256")).level, 2)

    def test_a_newer_level_is_refused(self) -> None:
        """If this failed, a node that went back too far would misread what the others have written since."""
        state = state_of(replace(NODE, founded=NEWEST))
        with self.assertRaisesRegex(
            DecodeError, f"uses level {NEWEST + 1}, but this release of Nebula supports at most level {NEWEST}"
        ):
            state.apply(encode(FinalizeLevel(NEWEST + 1)))
        state.level = NEWEST + 1
        with self.assertRaisesRegex(DecodeError, f"supports at most version 2 and level {NEWEST}"):
            ClusterState.decode(state.encode())


class NeededTests(SynchronousTestCase):
    """The commands that wait until the level that they need is finalized."""

    def test_a_command_needs_the_level_of_its_newest_part(self) -> None:
        """If this failed, an older node would refuse a topic that the others make,
        and number all later ones differently."""
        self.enterContext(mock.patch.dict(DEFINITIONS, new=replace(DEFINITIONS["retention.ms"], since=NEWEST)))
        plain, newer = {"retention.ms": "5"}, {"retention.ms": "5", "new": "5"}
        for command, level in (
            (CreateTopic("a", "1", (), plain), OLDEST),
            (CreateTopic("a", "1", (), newer), NEWEST),
            (SetConfigs("a", newer), NEWEST),
            (EditConfigs("topic", "a", (("new", "set", "5"),)), NEWEST),
            (EditConfigs("group", "g", (("new", "set", "5"),)), OLDEST),
            (NODE, OLDEST),
        ):
            self.assertEqual(needed_level(command), level, command)

    def test_a_command_without_a_level_is_refused(self) -> None:
        """If this failed, a new command would be submitted at any level, and stop the nodes of earlier releases."""
        self.assertRaises(AssertionError, needed_level, object())


class SnapshotTests(SynchronousTestCase):
    """The state as each release reads it."""

    def topics(self) -> tuple[object, ...]:
        """A topic whose partition has a first term."""
        create = CreateTopic("a", "1", ((0, ("n1",)),))
        return create, DeleteTopic("a", "1", 7), replace(create, topic_id="2")

    def test_the_format_of_level_one(self) -> None:
        """If this failed, the nodes of the first release would lose their Raft addresses, or partitions their terms."""
        state = state_of(replace(NODE, raft=None), NODE, *self.topics())
        fields = json.loads(state.encode())
        (node,), partition = fields["nodes"], fields["topics"][0][2][0]
        fields |= {"version": 1, "raft": {"n1": node.pop()}, "terms": {str(partition[0]): partition.pop()}}
        self.assertEqual((len(node), len(partition)), (6, 5))
        self.assertEqual(ClusterState.decode(json.dumps(fields).encode()).encode(), state.encode())

    def test_a_rack_is_stored_only_if_set(self) -> None:
        """If this failed, nodes of released versions could not read the snapshot of a cluster that names no racks,
        or racks were lost."""
        state = state_of(NODE, replace(NODE, name="n2", rack="a"))
        self.assertEqual([len(row) for row in json.loads(state.encode())["nodes"]], [7, 8])
        self.assertEqual(ClusterState.decode(state.encode()).racks, {"n2": "a"})

    def test_the_level_is_inferred_from_an_older_snapshot(self) -> None:
        """If this failed, a cluster would count as newer or older than it is,
        once an older node has sent its snapshot."""
        for founder, missing in (
            (replace(NODE, raft=None), {"level", "former_term", "access", "raft", "terms"}),
            (NODE, {"level"}),
        ):
            state = state_of(founder, *self.topics())
            fields = {name: value for name, value in json.loads(state.encode()).items() if name not in missing}
            self.assertEqual(ClusterState.decode(json.dumps(fields | {"version": 1}).encode()).level, state.level)
