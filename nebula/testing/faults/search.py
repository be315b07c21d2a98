"""Draws faults from a seed, shrinks those of a failed run, and parses the text that repeats them."""

from __future__ import annotations

import ast
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import combinations
from random import Random

from nebula.testing.faults.kinds import ANY, KINDS, TOPIC, FaultTarget, RequestFault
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
                faults.append(self._fault(kind, target))
        if all(kind in SLOW for kind, _target in self._deck):  # or the next runs would have one fault each
            self._deck += self._random.sample(list(self._positions), len(self._positions))
        return faults

    def _fault(self, kind: str, target: FaultTarget) -> RequestFault:
        """A delayed produce request arrives after the topic's last one, where no later record hides the reordering.

        Other requests arrive just after their retry: Kafka's protocol does not protect the next commit against a late one.
        """
        positions = self._positions[kind, target]
        reorders = kind == "delay_request" and target.scope == TOPIC and len(positions) > 1
        nth = self._random.choice(positions[:-1] if reorders else positions)
        if self._recurring is not None and target not in self._recurring:
            target = target._replace(name=ANY)
        seconds = PAUSE_S if kind == "pause" else 0.0
        return RequestFault(kind, target, nth, seconds, positions[-1] - nth if reorders else 0)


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


def _literal(argument: ast.expr) -> object:
    try:
        return ast.literal_eval(argument)
    except ValueError:
        raise ValueError(f"the argument {ast.unparse(argument)} must be a number, or a name in quotes") from None


def parse_faults(text: str) -> list[RequestFault]:
    """Parse calls as `RequestFault.call` writes them, with semicolons between them. :raises ValueError: the text is anything else."""
    parsed = _Parsed()
    try:
        for statement in ast.parse(text.strip()).body:
            match statement:
                case ast.Expr(ast.Call(ast.Name(kind), arguments, keywords)) if kind in KINDS:
                    named = {str(each.arg): _literal(each.value) for each in keywords}
                    getattr(parsed, kind)(*map(_literal, arguments), **named)
                case _:
                    raise ValueError(f"{ast.unparse(statement)} is not a call of {', '.join(KINDS)}")
    except SyntaxError:
        raise ValueError(f'{text.strip()} is not a list of calls such as lose_ack("orders", nth=1)') from None
    except TypeError as error:
        raise ValueError(str(error).removeprefix(f"{NamedFaults.__name__}.")) from None
    return parsed.faults
