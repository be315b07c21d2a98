"""The nodes as state machines over numbers. The real code runs once for each pair of a node's state and an input.

A group has far more states than its nodes, so nearly every step of the search is a lookup in these tables.
"""

from typing import NamedTuple

from nebula.model import NotLeading
from nebula.raft import ChangeRefused, RaftSettings
from tests.raft.model.bounds import Scenario
from tests.raft.model.freezing import freeze, thaw
from tests.raft.model.node import Envelope, Facts, Node
from tests.raft.script import members_in


class Numbering(dict):
    """Gives each value the next number when it is first looked up."""

    def __init__(self) -> None:
        self.by_number = []

    def __missing__(self, value) -> int:
        self[value] = len(self.by_number)
        self.by_number.append(value)
        return self[value]


class Outcome(NamedTuple):
    """The effect of an input on a node."""

    state: int
    sent: tuple[int, ...]
    slows: bool
    """Whether the disk becomes slow just before the input."""
    error: str = ""
    """The exception that the node's code has raised."""


class Machines:
    """The known states of nodes, the known messages, and the known steps."""

    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self._names = scenario.names
        self.states = Numbering()
        self.envelopes = Numbering()
        self.facts = Numbering()
        self.facts_of: list[int] = []
        """The number of the `Facts` of each state."""
        self.receiver_of: list[int] = []
        """The index of the receiving node of each envelope."""
        self._received: dict[tuple[int, int], list[Outcome]] = {}
        self._commanded: dict[int, list[tuple[tuple[str, ...], Outcome]]] = {}

    def first_states(self) -> tuple[int, ...]:
        scenario = self._scenario
        members = members_in([*scenario.voters.split(), "learners", *scenario.learners.split()])
        settings = RaftSettings(run_bytes=scenario.run_bytes)
        return tuple(self._number(Node(name, *members, settings, scenario.in_markers)) for name in self._names)

    def describe(self, states: tuple[int, ...]) -> list[Facts]:
        return [self.facts.by_number[self.facts_of[state]] for state in states]

    def receive(self, state: int, envelope: int) -> list[Outcome]:
        """Return the possible effects of a message."""
        outcomes = self._received.get((state, envelope))
        if outcomes is None:
            sender, _to, _kind, message = self.envelopes.by_number[envelope]
            outcomes = self._received[state, envelope] = self.outcomes(state, ("receive", sender, message))
        return outcomes

    def commands(self, state: int) -> list[tuple[tuple[str, ...], Outcome]]:
        """Return the commands that the scenario allows in a state, with their possible effects."""
        if state not in self._commanded:
            allowed = self._scenario.commands(thaw(self.states.by_number[state]))
            self._commanded[state] = [(words, outcome) for words in allowed for outcome in self.outcomes(state, words)]
        return self._commanded[state]

    def outcomes(self, state: int, words: tuple) -> list[Outcome]:
        """Return the effect of a command, and the one with a slow disk if it differs.
        Empty if the command is refused or out of bounds."""
        node = thaw(self.states.by_number[state])
        before = node.slow, node.ballot, node.synced
        outcomes = self._run(node, words, slows=False)
        if self._scenario.allows("slow", node) and not before[0] and before[1:] != (node.ballot, node.synced):
            outcomes += self._run(thaw(self.states.by_number[state]), words, slows=True)
        return outcomes

    def _run(self, node: Node, words: tuple, slows: bool) -> list[Outcome]:
        node.slow = node.slow or slows
        try:
            sent = node.handle(*words)
        except NotLeading, ChangeRefused:
            return []
        except Exception as error:
            return [Outcome(-1, (), slows, f"{type(error).__name__}: {error}")]
        if node.raft.term > self._scenario.terms or (slows and not node.unsynced):
            return []
        posted = tuple(self._post(message) for message in sent if message.kind not in self._scenario.ignored)
        return [Outcome(self._number(node), posted, slows)]

    def _number(self, node: Node) -> int:
        state = self.states[freeze(node)]
        if state == len(self.facts_of):
            self.facts_of.append(self.facts[node.facts()])
        return state

    def _post(self, envelope: Envelope) -> int:
        number = self.envelopes[envelope]
        if number == len(self.receiver_of):
            self.receiver_of.append(self._names.index(envelope.to))
        return number
