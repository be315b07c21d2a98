"""Matches topic names against a regular expression in linear time, on nodes without RE2.

RE2 has no wheels for several platforms, and Python's `re` backtracks. Topic names have only 65 possible characters, so a deterministic
automaton is small: this module takes the parse tree from `re` and applies Glushkov's construction and the subset construction to it.
Sets of positions are bit masks.
"""

from __future__ import annotations

import re
import string
import warnings
from collections.abc import Callable, Iterable
from functools import lru_cache
from importlib import import_module
from typing import Any, NamedTuple

ALPHABET = string.ascii_letters + string.digits + "._-"
MAX_PATTERN_LENGTH = 4000
MAX_POSITIONS = MAX_STATES = MAX_REPEAT = 1000
"""With these limits, building an automaton takes a fraction of a second at worst."""
MAX_TERMS = 10_000
"""Terms visited while repetitions are expanded, including those that match only the empty string."""
DIFFERENT_IN_RE2 = re.compile(r"\[:|\{,|\\Z")
_parser: Any = import_module("re._parser")
_compiler: Any = import_module("re._compiler")


class UnsupportedPattern(ValueError):
    """The expression is invalid or too large, or it uses syntax that only RE2 implements."""


class Fragment(NamedTuple):
    """A part of an expression: whether it matches the empty string, and the positions at which a match can begin and end."""

    nullable: bool = True
    first: int = 0
    last: int = 0


def _bits(mask: int) -> Iterable[int]:
    while mask:
        yield (mask & -mask).bit_length() - 1
        mask &= mask - 1


class PositionAutomaton:
    """The nondeterministic automaton. Position 0 is the initial state, and each other position is one character or anchor."""

    def __init__(self, tree: Any) -> None:
        self._state = tree.state
        self._terms = 0
        self._follow = [0]
        self.accepts = dict.fromkeys([*ALPHABET, "^", "$"], 0)
        """For each character and anchor, the positions that accept it."""
        self.final = self._concat(Fragment(False, 0, 1), self._sequence(tree)).last

    def successors(self, positions: int) -> int:
        found = 0
        for position in _bits(positions):
            found |= self._follow[position]
        return found

    def past_anchors(self, positions: int, anchor: str) -> int:
        while more := self.successors(positions) & self.accepts[anchor] & ~positions:
            positions |= more
        return positions

    def _position(self, accepted: Iterable[str]) -> Fragment:
        if len(self._follow) > MAX_POSITIONS:
            raise UnsupportedPattern("it is too large")
        bit = 1 << len(self._follow)
        self._follow.append(0)
        for character in accepted:
            self.accepts[character] |= bit
        return Fragment(False, bit, bit)

    def _concat(self, left: Fragment, right: Fragment) -> Fragment:
        for position in _bits(left.last if right.first else 0):
            self._follow[position] |= right.first
        first = left.first | (right.first if left.nullable else 0)
        last = right.last | (left.last if right.nullable else 0)
        return Fragment(left.nullable and right.nullable, first, last)

    def _sequence(self, terms: Any) -> Fragment:
        self._terms += 1 + len(terms)
        if self._terms > MAX_TERMS:
            raise UnsupportedPattern("it is too large")
        whole = Fragment()
        for operator, argument in terms:
            whole = self._concat(whole, self._term(operator, argument))
        return whole

    def _term(self, operator: Any, argument: Any) -> Fragment:
        match str(operator), argument:
            case ("LITERAL" | "NOT_LITERAL" | "ANY" | "IN", _):
                atom = _compiler.compile(_parser.SubPattern(self._state, [(operator, argument)]))
                return self._position(filter(atom.fullmatch, ALPHABET))
            case ("AT", anchor) if str(anchor).startswith(("AT_BEGINNING", "AT_END")):
                return self._position("^" if "BEGINNING" in str(anchor) else "$")
            case ("SUBPATTERN", (_, 0, 0, terms)):
                return self._sequence(terms)
            case ("BRANCH", (_, branches)):
                nullable, first, last = zip(*map(self._sequence, branches), strict=True)
                return Fragment(any(nullable), sum(first), sum(last))  # the masks are disjoint
            case ("MAX_REPEAT" | "MIN_REPEAT", (least, most, terms)):
                return self._repeat(terms, least, None if most == _parser.MAXREPEAT else most)
        raise UnsupportedPattern("it uses unsupported syntax")

    def _repeat(self, terms: Any, minimum: int, maximum: int | None) -> Fragment:
        copies = max(minimum, 1) if maximum is None else maximum
        if copies > MAX_REPEAT:
            raise UnsupportedPattern("it is too large")
        whole = Fragment()
        for number in range(copies):
            copy = self._sequence(terms)
            if maximum is None and number == copies - 1:
                self._concat(copy, copy)  # the loop
            whole = self._concat(whole, copy._replace(nullable=True) if number >= minimum else copy)
        return whole


def _parse(pattern: str) -> PositionAutomaton:
    if len(pattern) > MAX_PATTERN_LENGTH:
        raise UnsupportedPattern("it is too large")
    if DIFFERENT_IN_RE2.search(pattern):
        raise UnsupportedPattern("it uses unsupported syntax")
    try:
        with warnings.catch_warnings(action="ignore"):
            return PositionAutomaton(_parser.parse(pattern, re.ASCII))
    except (re.error, RecursionError, OverflowError) as error:
        raise UnsupportedPattern(str(error)) from None


@lru_cache(maxsize=16)
def full_matcher(pattern: str) -> Callable[[str], bool]:
    """A function that tests whether a whole topic name matches. :raises ValueError: the expression is not supported."""
    automaton = _parse(pattern)
    states = [automaton.past_anchors(1, "^")]
    numbers = {states[0]: 0}
    transitions: list[dict[str, int]] = []
    for state in states:  # grows during the loop
        if len(states) > MAX_STATES:
            raise UnsupportedPattern("it is too large")
        successors = automaton.successors(state)
        targets = {character: successors & automaton.accepts[character] for character in ALPHABET}
        for target in set(targets.values()) - numbers.keys():
            numbers[target] = len(states)
            states.append(target)
        transitions.append({character: numbers[target] for character, target in targets.items()})
    accepting = [bool(automaton.past_anchors(state, "$") & automaton.final) for state in states]

    def matches(name: str) -> bool:
        state = 0
        for character in name:
            state = transitions[state][character]
        return accepting[state]

    return matches
