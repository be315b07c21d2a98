"""Draws faults from a seed, shrinks those of a failed run, and parses the text that repeats them."""

from __future__ import annotations

import ast
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import combinations
from random import Random

from nebula.testing.faults.kinds import ANY, KINDS, FaultTarget, RequestFault
from nebula.testing.faults.named import NamedFaults

MAX_FAULTS = 3
"""The faults of one run. Shrinking takes at most 2 ** MAX_FAULTS - 1 more runs."""
SLOW = {"pause", "restart"}
"""The kinds that cost time. A run has at most one of them."""
PAUSE_S = 0.5


class FaultDraw:
    """Draws the faults of a test's runs. Each pair of a kind and a target is drawn once before any is drawn again."""

    def __init__(self, seed: str, seen: Mapping[FaultTarget, Sequence[str]], kinds: Collection[str]) -> None:
        """`seen`: the APIs of the requests for each target, in a run without faults."""
        self._random = Random(seed)
        self._positions = {
            (kind, target): positions
            for target, apis in sorted(seen.items())
            for kind in sorted(kinds)
            if (positions := [nth for nth, api in enumerate(apis, 1) if api in KINDS[kind].apis])
        }
        self._deck: list[tuple[str, FaultTarget]] = []
        self._recurring: set[FaultTarget] | None = None

    def __bool__(self) -> bool:
        """Whether any fault applies to the test."""
        return bool(self._positions)

    def observe(self, seen: Collection[FaultTarget]) -> None:
        """Note the targets of another run. A name that does not recur is random, and faults for it then match any name."""
        self._recurring = {*(self._recurring or ()), *seen}

    def next(self) -> list[RequestFault]:
        """The faults of the next run."""
        if len(self._deck) < MAX_FAULTS:
            self._deck += self._random.sample(list(self._positions), len(self._positions))
        faults: list[RequestFault] = []
        for kind, target in list(self._deck):
            if len(faults) < MAX_FAULTS and not (kind in SLOW and any(each.kind in SLOW for each in faults)):
                self._deck.remove((kind, target))
                nth = self._random.choice(self._positions[kind, target])
                if self._recurring is not None and target not in self._recurring:
                    target = target._replace(name=ANY)
                faults.append(RequestFault(kind, target, nth, PAUSE_S if kind == "pause" else 0.0))
        if all(kind in SLOW for kind, _target in self._deck):  # or the next runs would have one fault each
            self._deck += self._random.sample(list(self._positions), len(self._positions))
        return faults


def subsets(faults: Sequence[RequestFault]) -> Iterator[list[RequestFault]]:
    """The proper subsets of a failed run's faults, the smallest first. The empty one detects a test that fails by itself."""
    for size in range(max(1, len(faults))):
        yield from map(list, combinations(faults, size))


class _Parsed(NamedFaults):
    def __init__(self) -> None:
        self.faults: list[RequestFault] = []

    def _add_fault(self, fault: RequestFault) -> None:
        self.faults.append(fault)

    def _inject_now(self, kind: str, topic: str = "", seconds: float = 0.0) -> None:
        raise ValueError(f"{kind} needs a target and nth")


def parse_faults(text: str) -> list[RequestFault]:
    """Parse calls as `RequestFault.call` writes them, with semicolons between them. :raises ValueError: the text is anything else."""
    parsed = _Parsed()
    try:
        for statement in ast.parse(text.strip()).body:
            match statement:
                case ast.Expr(ast.Call(ast.Name(kind), arguments, keywords)) if kind in KINDS:
                    named = {str(each.arg): ast.literal_eval(each.value) for each in keywords}
                    getattr(parsed, kind)(*map(ast.literal_eval, arguments), **named)
                case _:
                    raise ValueError(f"{ast.unparse(statement)} is not a call of {', '.join(KINDS)}")
    except (SyntaxError, TypeError) as error:
        raise ValueError(str(error)) from None
    return parsed.faults
