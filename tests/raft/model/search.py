"""Visits every state of a scenario, in the order of the number of commands that lead to it."""

import gc
from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from nebula.model import InvariantBroken
from tests.raft.model import properties
from tests.raft.model.bounds import COUNTED, Scenario
from tests.raft.model.machines import Machines, Numbering, Outcome
from tests.raft.model.node import Facts

COST = {name: 1 << 8 * index for index, name in enumerate(COUNTED)}
"""A budget is one integer, with a byte for each counted command."""
GUARDS = 0x80 * sum(COST.values())
"""The top bit of each byte is set in a budget. A subtraction clears it if the count becomes negative."""
SLOW, DELAY, REPEAT = COST["slow"], COST["delay"], COST["repeat"]

State = tuple[tuple[int, ...], int, tuple[int, ...], tuple[int, ...]]
"""The nodes' states, the history, the messages in flight in their order, and the delayed messages."""


class Step(NamedTuple):
    """One step of a history."""

    verb: str
    """A command, or the fate of a message: next, lose, delay, repeat or late."""
    subject: int
    """The index of the node that gets the command, or the number of the message."""
    arguments: tuple[str, ...] = ()
    slows: bool = False


class Trace(NamedTuple):
    """A history that leads to a goal or to a violation."""

    result: str
    steps: list[Step]
    nodes: list[Facts]
    """The nodes after the last step. Empty if that step has raised an exception."""

    @classmethod
    def along(cls, path, result: str, nodes: list[Facts]) -> Trace:
        steps = []
        while path is not None:
            path, *step = path
            steps.append(Step(*step))
        return cls(result, steps[::-1], nodes)


class Violation(Exception):
    """A property is violated, or a node has raised an exception."""

    def __init__(self, trace: Trace) -> None:
        super().__init__(trace.result)
        self.trace = trace


class Search:
    """One search. A *path* is a linked list of steps: a tuple of the path before,
    followed by the fields of a `Step`."""

    def __init__(self, scenario: Scenario) -> None:
        self.scenario = scenario
        self.machines = Machines(scenario)
        self.reached: dict[str, Trace] = {}
        """The first history that has led to each goal."""
        self.visited: dict[State, tuple[int, ...]] = {}
        """The remaining budgets with which each state was reached."""
        self._costs = {name: COST[name] for name in scenario.counts}
        self._histories = Numbering()
        self._checked: dict[tuple[int, ...], int] = {}
        self._quiet: deque[tuple[State, int, tuple]] = deque()
        """States without a message in flight, whose commands are still to be tried."""

    def run(self) -> None:
        """Visit all states. :raises Violation: with a history that has as few commands as any other."""
        budget = GUARDS + sum(COST[name] * count for name, count in self.scenario.counts.items())
        state, path = self._start()
        collects = gc.isenabled()
        gc.disable()  # the collector would scan millions of tuples again and again
        try:
            self._visit([(state, budget, path)])
            while self._quiet:
                self._visit(list(self._commands(*self._quiet.popleft())))
        finally:
            if collects:
                gc.enable()

    @property
    def unreached(self) -> list[str]:
        """The goals that no state has satisfied."""
        return [name for name in self.scenario.goals if name not in self.reached]

    def _start(self) -> tuple[State, tuple]:
        machines, names = self.machines, self.scenario.names
        state, path = (machines.first_states(), self._histories[properties.History()], (), ()), None
        for line in self.scenario.start:
            command, _, absent = line.partition("/")
            verb, name, *arguments = command.split()
            index = names.index(name)
            path = path, verb, index, tuple(arguments)
            state = self._apply(state, index, machines.outcomes(state[0][index], (verb, *arguments))[0], path)
            while state[2]:
                nodes, history, (envelope, *rest), delayed = state
                state, index = (nodes, history, tuple(rest), delayed), machines.receiver_of[envelope]
                if names[index] in absent.split() and machines.envelopes.by_number[envelope].kind == "Append":
                    path = path, "lose", envelope
                else:
                    path = path, "next", envelope
                    state = self._apply(state, index, machines.receive(nodes[index], envelope)[0], path)
        return state, path

    def _commands(self, state: State, budget: int, path) -> Iterator[tuple[State, int, tuple]]:
        """Yield the successors of a state without a message in flight."""
        machines = self.machines
        nodes, history, _, delayed = state
        for index, node in enumerate(nodes):
            for words, outcome in machines.commands(node):
                left = budget - self._costs.get(words[0], 0) - SLOW * outcome.slows
                if left & GUARDS == GUARDS:
                    longer = path, words[0], index, words[1:], outcome.slows
                    before = (nodes, history, (), self._without(delayed, index)) if words[0] == "damage" else state
                    yield self._apply(before, index, outcome, longer), left, longer
        for number, envelope in enumerate(delayed):
            before, index = (
                (nodes, history, (), delayed[:number] + delayed[number + 1 :]),
                machines.receiver_of[envelope],
            )
            for outcome in machines.receive(nodes[index], envelope):
                left = budget - SLOW * outcome.slows
                if left & GUARDS == GUARDS:
                    longer = path, "late", envelope, (), outcome.slows
                    yield self._apply(before, index, outcome, longer), left, longer

    def _without(self, delayed: tuple[int, ...], index: int) -> tuple[int, ...]:
        """Drop the messages of a damaged node: durability rule 13 relies on connections ending with their process."""
        name, envelopes = self.scenario.names[index], self.machines.envelopes.by_number
        return tuple(number for number in delayed if name not in (envelopes[number].sender, envelopes[number].to))

    def _visit(self, stack: list[tuple[State, int, tuple]]) -> None:
        """Try every fate of every message, until none is in flight. This loop takes most of the time."""
        visited, receive, receiver_of = self.visited, self.machines.receive, self.machines.receiver_of
        while stack:
            state, budget, path = entry = stack.pop()
            budgets = visited.get(state, ())
            for earlier in budgets:
                if (earlier - budget + GUARDS) & GUARDS == GUARDS:
                    break  # the earlier visit had at least as much left of everything
            else:
                visited[state] = (*budgets, budget)
                nodes, history, in_flight, delayed = state
                if not in_flight:
                    self._quiet.append(entry)
                    continue
                envelope, rest = in_flight[0], in_flight[1:]
                index, lost = receiver_of[envelope], (nodes, history, rest, delayed)
                fates = [("next", lost, budget)]
                if (budget - DELAY) & GUARDS == GUARDS:
                    kept = nodes, history, rest, tuple(sorted((*delayed, envelope)))
                    stack.append((kept, budget - DELAY, (path, "delay", envelope)))
                if (budget - REPEAT) & GUARDS == GUARDS:
                    fates.append(("repeat", (*lost[:3], tuple(sorted((*delayed, envelope)))), budget - REPEAT))
                for fate, before, left in fates:
                    for outcome in receive(nodes[index], envelope):
                        if not outcome.slows or (left - SLOW) & GUARDS == GUARDS:
                            longer = path, fate, envelope, (), outcome.slows
                            after = self._apply(before, index, outcome, longer)
                            stack.append((after, left - SLOW * outcome.slows, longer))
                stack.append((lost, budget, (path, "lose", envelope)))

    def _apply(self, state: State, index: int, outcome: Outcome, path) -> State:
        """Return the state after one node's step, and check the properties if the step concerns them."""
        nodes, history, in_flight, delayed = state
        node, sent, _, error = outcome
        if error:
            raise Violation(Trace.along(path, error, []))
        facts_of, before = self.machines.facts_of, nodes[index]
        nodes = (*nodes[:index], node, *nodes[index + 1 :])
        if facts_of[node] != facts_of[before]:
            key = history, *[facts_of[other_node] for other_node in nodes]
            if key not in self._checked:
                self._checked[key] = self._check(history, nodes, path)
            history = self._checked[key]
        return nodes, history, in_flight + sent, delayed

    def _check(self, history: int, nodes: tuple[int, ...], path) -> int:
        facts = self.machines.describe(nodes)
        for name, goal in self.scenario.goals.items():
            if name not in self.reached and goal(facts):
                self.reached[name] = Trace.along(path, name, facts)
        try:
            return self._histories[properties.check(self._histories.by_number[history], facts)]
        except InvariantBroken as error:
            raise Violation(Trace.along(path, str(error), facts)) from None
