"""The safety properties that hold between the nodes, in every state (figure 3 of the Raft paper, and docs/rules.md)."""

from collections.abc import Sequence
from itertools import combinations
from typing import NamedTuple

from nebula.model import START, InvariantBroken, Position
from nebula.raft.leader import majority_of
from tests.raft.model.node import Facts, Link


class History(NamedTuple):
    """The past events that the properties need, and that the nodes may have forgotten."""

    leaders: frozenset[tuple[int, str]] = frozenset()
    """Terms and their leaders. Terms that all nodes have left are dropped."""
    committed: tuple[tuple[Link, int], ...] = ()
    """Every entry that some node has committed, with that node's term at the time."""
    reads: frozenset[tuple[str, Position]] = frozenset()
    """The leaders that have a read, each with the end of the committed entries when its read began."""

    @property
    def commit(self) -> Position:
        return self.committed[-1][0].end if self.committed else START


def check(history: History, nodes: Sequence[Facts]) -> History:
    """Check the nodes after a step of one of them, and return the new history.

    :raises InvariantBroken: a property is violated.
    """
    history = History(_leaders(history, nodes), _committed(history, nodes), _reads(history, nodes))
    for node in nodes:
        if node.leads:
            _check_leader_completeness(history, node)
    for first, other in combinations(nodes, 2):
        _check_log_matching(first, other)
    return history


def _leaders(history, nodes):
    oldest = min(node.term for node in nodes)
    leaders = {term: name for term, name in history.leaders if term >= oldest}
    for node in nodes:
        if node.leads and (first := leaders.setdefault(node.term, node.name)) != node.name:
            raise InvariantBroken(f"election safety: term {node.term} has two leaders, {first} and {node.name} (§5.2)")
    return frozenset(leaders.items())


def _committed(history, nodes):
    committed = list(history.committed)
    for node in nodes:
        if node.commit > node.start and all(link.end != node.commit for link in node.log):
            raise InvariantBroken(f"{node.name} commits {node.commit}, which is not in its log")
        for link in node.log:
            if link.end > node.commit:
                break
            other = next((known for known, _ in committed if known.before == link.before), None)
            if other is None:
                _check_durability(node, link, nodes)
                committed.append((link, node.term))
            elif other != link:
                raise InvariantBroken(
                    f"state machine safety: {node.name} commits {link.end} where {other.end} was committed (§5.4.3)"
                )
    return tuple(committed)


def _check_durability(first: Facts, link: Link, nodes) -> None:
    """A damaged disk counts as having the entry, because it may have had it when it was acknowledged."""
    have = [
        node.name
        for node in nodes
        if node.name in first.voters and (node.lost is not None or (_has(node, link) and node.synced >= link.end))
    ]
    if len(have) < majority_of(len(first.voters)):
        raise InvariantBroken(
            f"acknowledgement rule 1: {first.name} commits {link.end}, which is on disk at "
            f"{' '.join(have) or 'no voter'}"
            f" of the voters {' '.join(first.voters)}"
        )


def _reads(history, nodes):
    commits_at_start = dict(history.reads)
    reads = {node.name: commits_at_start.get(node.name, history.commit) for node in nodes if node.read}
    for node in nodes:
        if node.read == "confirmed" and node.commit < reads[node.name]:
            raise InvariantBroken(
                f"durability rule 6: {node.name} serves a read at {node.commit}, after {reads[node.name]} was committed"
            )
    return frozenset(reads.items())


def _check_leader_completeness(history: History, leader: Facts) -> None:
    for link, term in history.committed:
        if term <= leader.term and not _has(leader, link):
            raise InvariantBroken(
                f"leader completeness: {leader.name} leads term {leader.term} without {link.end}, which was "
                "committed (§5.4)"
            )


def _check_log_matching(one: Facts, other: Facts) -> None:
    links = {link.end: link for link in one.log}
    for link in other.log:
        if links.get(link.end, link) != link:
            raise InvariantBroken(f"log matching: {one.name} and {other.name} differ up to {link.end} (§5.3)")


def _has(node: Facts, link: Link) -> bool:
    return link.end <= node.start or link in node.log
