"""Replicas as the fitness checks see them."""

from types import SimpleNamespace

from nebula.model import Voter

VOTERS = tuple(Voter(name, "disk") for name in ("n1", "n2", "n3"))


def link(one, other):
    """A set of one link."""
    return frozenset({frozenset((one, other))})


def replicas_of(*replicas):
    groups = {replica.group: replica for replica in replicas}
    activity = SimpleNamespace(steady_with_traffic=list)
    return SimpleNamespace(me=VOTERS[0], groups=groups, leading=groups, active=groups, crowded=False, activity=activity)


class LedReplica:
    """A replica on n1 that leads, together with its members. n3 has the longest log of the followers."""

    voters, learners, behind = VOTERS, (), ()
    leads = elected = has_live_leader = True
    term, commit, end = 1, 5, 5
    stepped_down_for = ""

    def __init__(self, group):
        self.group, self.name, self.members, self.transfers = group, f"orders-{group}", self, []

    def has_caught_up(self, voter):
        return voter.node not in self.behind

    def progress(self, voter):
        return {"n1": 3, "n2": 1, "n3": 2}[voter.node]

    def transfer(self, voter):
        self.transfers.append(voter.node)

    def step_down_for(self, voter):
        self.stepped_down_for = voter.node
