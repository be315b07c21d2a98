"""The scenarios. Each keeps the faults that concern one group of rules,
because all faults together have too many states."""

from tests.raft.model.bounds import Scenario

NO_REPLICATION = ("Append", "Heartbeat")
N3_LAGS = ("campaign n1", "propose n1 x / n3", "propose n1 x / n3")
"""n1 and n2 have two committed records that n3 lacks."""


def _led_in(term):
    return lambda nodes: any(node.leads and node.term == term == node.commit.term for node in nodes)


def _is_repaired(nodes, lost):
    return any(node.lost == lost and not node.is_quarantined and node.term == 1 for node in nodes)


def _committed_with(voters):
    return lambda nodes: any(n.leads and n.voters == tuple(voters.split()) and n.commit == n.end for n in nodes)


# fmt: off
ELECTIONS = (
    Scenario(name="forgotten votes", start=(), ignored=NO_REPLICATION, terms=2,
             counts={"campaign": 3, "slow": 1, "reboot": 1}, only={"slow": "n2", "reboot": "n2"},
             goals={"a leader of term 2": lambda nodes: any(node.leads and node.term == 2 for node in nodes)}),
    Scenario(name="late votes", start=(), ignored=NO_REPLICATION, terms=2, counts={"campaign": 3, "delay": 1},
             goals={"two leaders, of two terms": lambda nodes: sum(node.leads for node in nodes) == 2}),
    Scenario(name="pre-votes and transfers", terms=2, counts={"stand": 2, "transfer": 1, "propose": 1},
             goals={"a commit in term 2": _led_in(2)}),
)
REPLICATION = (
    Scenario(name="three leaders", terms=3, free=("campaign",), counts={"propose": 1},
             goals={"a commit in term 3": _led_in(3)}),
    Scenario(name="figure 8", start=("campaign n1", "propose n1 x / n2 n3"), run_bytes=1, terms=4, free=("campaign",),
             goals={"a commit in term 4": _led_in(4)}),
    Scenario(name="slow disks", ignored=(), terms=1, counts={"propose": 1, "slow": 2, "beat": 1},
             goals={"a commit without the leader's disk": lambda nodes: nodes[0].commit > nodes[0].synced}),
    Scenario(name="repeated appends", run_bytes=1, terms=1, counts={"propose": 2, "probe": 1, "repeat": 1},
             only={"probe": "n1"},
             goals={"both records everywhere": lambda nodes: all(node.synced.offset == 2 for node in nodes)}),
    Scenario(name="a leader loses its tail", start=("campaign n1", "slow n1", "propose n1 x / n3", "reboot n1"),
             terms=2, counts={"campaign": 1, "propose": 1, "probe": 1},
             goals={"the same leader again": lambda nodes: nodes[0].leads and nodes[1].end.term == 2}),
    Scenario(name="deleted prefixes", start=N3_LAGS[:2], terms=2,
             counts={"campaign": 1, "compact": 1, "probe": 1, "reboot": 1}, only={"reboot": "n3"},
             goals={"n3 starts over": lambda nodes: nodes[2].start.offset == 1}),
    Scenario(name="reads", ignored=(), terms=2, counts={"campaign": 1, "propose": 1, "read": 1},
             goals={"a read in term 2": lambda nodes:
                 any(node.read == "confirmed" and node.term == 2 for node in nodes)}),
)
DAMAGE = (
    Scenario(name="a damaged follower", start=N3_LAGS, ignored=(), run_bytes=1, terms=2,
             counts={"campaign": 1, "damage": 1, "beat": 1}, only={"damage": "n2"},
             goals={"a repair of two records": lambda nodes: _is_repaired(nodes, lost=2),
                    "a repair of nothing": lambda nodes: _is_repaired(nodes, lost=0)}),
    Scenario(name="a damaged leader", start=N3_LAGS, run_bytes=1, terms=3, counts={"campaign": 2, "damage": 1},
             only={"damage": "n1"},
             goals={"a repair by the next leader": lambda nodes: nodes[0].lost and not nodes[0].is_quarantined}),
    Scenario(name="one of two is damaged", voters="n1 n2",
             start=("campaign n1", "propose n1 x", "damage n2 0@1 unknown", "reboot n1"), ignored=(), terms=3,
             free=("campaign",), counts={"propose": 1, "slow": 1, "reboot": 1},
             goals={"a unanimous election": _led_in(2)}),
)
MEMBERS = (
    Scenario(name="changes of members", terms=2, free=("campaign",), counts={"change": 2},
             memberships=("n1 n2", "n1", "n2 n3"),
             goals={"n1 alone": _committed_with("n1"), "a change in term 2": _committed_with("n2 n3")}),
    Scenario(name="competing changes", voters="n1 n2 n3 n4",
             start=("campaign n1", "change n1 voters n1 n3 n4 learners n2 / n2 n3 n4"), terms=3,
             counts={"campaign": 3, "change": 1}, only={"campaign": "n1 n2", "change": "n2"},
             memberships=("n1 n2 n3",), goals={"the second change": _committed_with("n1 n2 n3")}),
    Scenario(name="markers of three voters", in_markers=True, terms=3, counts={"campaign": 1, "change": 2},
             memberships=("n1 n2", "n1", "n2 n3"),
             goals={"n1 alone": _committed_with("n1"), "a change by the second leader": _committed_with("n2 n3")}),
    Scenario(name="markers of two voters", voters="n1 n2", in_markers=True, terms=4, free=("campaign",),
             counts={"change": 2, "slow": 1, "reboot": 1}, memberships=("n1", "n2", "n1 n2"),
             goals={"a silent voter is taken back": lambda nodes: nodes[0].voters == ("n1",) and nodes[1].term == 1}),
    Scenario(name="a lost marker", voters="n1", learners="n2 n3", in_markers=True,
             start=("campaign n1", "change n1 voters n1 n2 learners n3", "slow n1", "change n1 voters n1 n2 n3",
                    "sync n1 ballot / n2", "reboot n1"),
             terms=5, counts={"campaign": 3, "change": 1}, memberships=("n1", "n1 n2 n3"),
             goals={"the lost change is in force": _committed_with("n1 n2 n3")}),
    Scenario(name="records during a re-election", in_markers=True, terms=3,
             counts={"change": 1, "propose": 2, "campaign": 1}, only={"propose": "n1", "campaign": "n2"},
             memberships=("n1 n2",),
             goals={"the marker commits both records": lambda nodes: nodes[0].commit == (2, 2) == nodes[0].log[-1].end,
                    "a rival wins that term": lambda nodes: nodes[1].leads and nodes[1].term == 2}),
    Scenario(name="a re-election with power losses", in_markers=True, terms=3,
             counts={"change": 1, "propose": 1, "slow": 1, "reboot": 1, "campaign": 1},
             only={"change": "n1", "propose": "n1", "slow": "n1", "reboot": "n1"}, memberships=("n1 n2",),
             goals={"the next leader inherits the change": lambda nodes:
                 nodes[1].leads and nodes[1].commit == (3, 1) and nodes[1].voters == ("n1", "n2")}),
    Scenario(name="reads during a re-election", in_markers=True, ignored=(), terms=2,
             counts={"change": 1, "read": 1, "campaign": 1}, only={"read": "n1", "campaign": "n2"},
             memberships=("n1 n2",),
             goals={"a read in term 2": lambda nodes: nodes[0].read == "confirmed" and nodes[0].term == 2}),
    Scenario(name="both forms of changes", terms=3, counts={"markers": 1, "change": 2, "campaign": 1},
             memberships=("n1 n2", "n1", "n2 n3"),
             goals={"a marker after an entry": lambda nodes: nodes[0].voters == ("n1",) and nodes[0].commit == (2, 1),
                    "an entry after a marker": lambda nodes: nodes[1].commit == (3, 1)
                        and nodes[1].log[1].end == (2, 0) and nodes[1].voters == ("n1",)}),
)
STEADY = (
    Scenario(name="steady groups", terms=2, counts={"campaign": 1, "propose": 1, "steady": 2},
             goals={"a commit reaches all": lambda nodes: all(node.commit.offset == 1 for node in nodes)}),
    Scenario(name="steady groups with faults", start=N3_LAGS[:2], terms=2,
             counts={"campaign": 1, "steady": 1, "slow": 1, "damage": 1},
             only={"campaign": "n2", "slow": "n3", "damage": "n2"},
             goals={"a commit in term 2": _led_in(2)}),
)
# fmt: on
SCENARIOS = {scenario.name: scenario for scenario in (*ELECTIONS, *REPLICATION, *DAMAGE, *MEMBERS, *STEADY)}
