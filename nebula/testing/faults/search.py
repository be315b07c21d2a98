"""Draws the faults of a test's runs from a seed, and parses the text that repeats them."""

import ast
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from itertools import count, cycle
from random import Random
from typing import NamedTuple

from nebula.testing.faults.kinds import (
    ANY,
    GROUP,
    KINDS,
    STALLS,
    TOPIC,
    FaultEvent,
    FaultTarget,
    RequestFault,
    counted_api,
)
from nebula.testing.faults.named import MAX_SECONDS, NamedFaults, is_number
from nebula.testing.faults.traffic import RunTraffic, SeenRequest

VISIBLE = {"lose_ack", "fail_publish", "rebalance", "fail_commit", "expire_lock", "fence_producer", "crash"}
"""The kinds that clients cannot hide from applications. They find most bugs, so each run has one, or a reordering."""
SLOW = {"restart", "join_member", "crash"}
"""The kinds that cost time. A run has at most one of them."""
SHORT_STALLS_S = 0.05, 0.1, 0.2
PIPELINE_STALL_S = 0.4
"""How long a response waits, so that the producer has further requests in flight. Longer stalls count as long."""
MAX_PAUSE_S = 7.0
"""The default duration of a long stall: more than most timeouts of applications, and less than most waits of tests."""
LONG_STALL_EVERY = 4
LONG_STALLS = (
    ("refuse", "Produce"),
    ("delay_response", "Fetch"),
    ("pause", "Produce"),
    ("delay_response", "ListOffsets"),
    ("delay_response", "OffsetFetch"),
    ("pause", "OffsetCommit"),
    ("pause", "EndTxn"),
    ("pause", "ShareAcknowledge"),
    ("delay_response", "Heartbeat"),
    ("delay_response", "Metadata"),
)
"""The stalls that are also drawn with the longest duration, in this order."""


@dataclass(frozen=True)
class FaultSelection:
    """The faults that may be drawn. Topics and clients are shell patterns, and an empty collection selects all."""

    kinds: Collection[str] = ()
    exclude: Collection[str] = ()
    topics: Collection[str] = ()
    exclude_topics: Collection[str] = ()
    clients: Collection[str] = ()
    exclude_clients: Collection[str] = ()
    max_pause: float = MAX_PAUSE_S

    def __post_init__(self) -> None:
        for kind in (*self.kinds, *self.exclude):
            if kind not in list(KINDS):
                raise ValueError(f"{kind!r} is no fault; the faults are {', '.join(KINDS)}")
        if not is_number(self.max_pause) or not 0 < self.max_pause <= MAX_SECONDS:
            raise ValueError(f"the longest pause must be above 0 and at most {MAX_SECONDS:g} s, not {self.max_pause!r}")

    def why_spared(self, request: SeenRequest, traffic: RunTraffic) -> str:
        """Why a request gets no faults, or an empty string if it may get them."""
        if (
            (self.clients and not _matches([request.client], self.clients))
            or (self.topics and not _matches(request.topics, self.topics))
            or _matches([request.client], self.exclude_clients)
            or (request.target.scope == TOPIC and _matches(request.topics, self.exclude_topics))
        ):
            return "excluded"
        return "" if self.topics or self.clients else traffic.role_in_test(request)


def _matches(names: Collection[str], patterns: Collection[str]) -> bool:
    return any(fnmatchcase(name, pattern) for name in names for pattern in patterns)


class FaultChoice(NamedTuple):
    """One kind of fault for the requests of one API, client and target."""

    fault: RequestFault
    api: str
    positions: Iterator[int]
    """The values for `nth`, without end. The first request comes first, because most of the test follows it."""
    last: int
    """For a fault that reorders records, the position of the last request. Otherwise 0."""

    @property
    def needs_pipeline(self) -> bool:
        """Whether the fault refuses one produce request of several in flight, so that the next overtakes its retry."""
        return bool(self.last) and self.fault.kind == "refuse"


class FaultDraw:
    """Draws at most three faults for each run of a test. Every choice is drawn once before any is drawn again."""

    def __init__(self, seed: str, traffic: RunTraffic, earlier: RunTraffic, selection: FaultSelection) -> None:
        """`traffic` and `earlier` are those of two runs without faults. A name that only one of them has is random."""
        self._random = Random(seed)
        self._selection = selection
        self._choices: list[FaultChoice] = []
        self._untested: dict[tuple[str, str, FaultTarget], str] = {}
        """The clients, APIs and targets that have had no fault, each with the reason if it is spared."""
        recurring = {name for request in earlier.requests for name in (request.target, request.client)}
        counted: dict[tuple[str, str], dict[FaultTarget, list[SeenRequest]]] = {}
        for request in traffic.requests:
            counted.setdefault((request.target.scope, counted_api(request.api)), {}).setdefault(
                request.target, []
            ).append(request)
        for _key, targets in sorted(counted.items()):
            for number, (target, requests) in enumerate(targets.items(), 1):
                alias = target._replace(name=f"#{number}" if len(targets) > 1 else ANY)
                clients = {request.client for request in requests}
                for client in sorted(clients) if len(clients) > 1 and clients <= recurring else [""]:
                    of_client = [request for request in requests if client in ("", request.client)]
                    self._add_choices(target if target in recurring else alias, client, of_client, traffic)

    def _add_choices(
        self, target: FaultTarget, client: str, requests: Sequence[SeenRequest], traffic: RunTraffic
    ) -> None:
        positions: dict[tuple[str, str], list[int]] = {}
        kinds = sorted({*(self._selection.kinds or KINDS)} - {*self._selection.exclude})
        for nth, request in enumerate(requests, 1):
            why = self._selection.why_spared(request, traffic)
            if (request.api, target.scope) != ("Fetch", GROUP):  # it is listed for its topic
                self._untested[request.client, request.api, target] = why
            for kind in () if why else kinds:
                if _may_draw(kind, request):
                    positions.setdefault((kind, request.api), []).append(nth)
        for (kind, api), numbers in positions.items():
            # A delayed produce request arrives after the topic's last one, where no later record hides the reordering.
            # Other requests arrive just after their retry: Kafka's protocol does not protect later commits from them.
            reorders = (kind, api) == ("delay_request", "Produce")
            later = numbers[1:-1] if reorders else numbers[1:]
            for handled in (True, False) if kind == "crash" else (False,):
                fault = RequestFault(kind, target, api=counted_api(api), client=client, handled=handled)
                order = cycle([numbers[0], *self._random.sample(later, len(later))])
                self._choices.append(FaultChoice(fault, api, order, numbers[-1] if reorders else 0))
            if (kind, api) == ("refuse", "Produce") and len(numbers) > 2 and "delay_response" in kinds:
                self._choices.append(FaultChoice(fault, api, cycle(numbers[:-2]), numbers[-1]))

    def __iter__(self) -> Iterator[list[RequestFault]]:
        """The faults of each run. There is no run if no fault applies to the test."""
        # A rebalance at a Fetch waits for a heartbeat, and would make most runs slow.
        visible = [each for each in self._choices if each.last or (each.fault.kind in VISIBLE and each.api != "Fetch")]
        choices = [each for each in self._choices if not each.needs_pipeline]
        long_stalls = cycle([each for stall in LONG_STALLS for each in choices if (each.fault.kind, each.api) == stall])
        first, others = self._shuffled(visible or choices), self._shuffled(choices)
        for number in count(1) if choices else ():
            if number % LONG_STALL_EVERY == 0 and (stall := next(long_stalls, None)):
                yield [self._fault(stall, self._selection.max_pause)]
            elif (choice := next(first)).needs_pipeline:
                slow = self._fault(choice._replace(last=0), PIPELINE_STALL_S)._replace(kind="delay_response")
                yield [slow, choice.fault._replace(nth=slow.nth + 1)]
            else:
                yield self._short_faults([choice, next(others), next(others)])

    def _short_faults(self, choices: Sequence[FaultChoice]) -> list[RequestFault]:
        faults: list[RequestFault] = []
        for choice in dict.fromkeys(choices):
            if not (choice.fault.kind in SLOW and SLOW & {fault.kind for fault in faults}):
                faults.append(self._fault(choice, self._random.choice(SHORT_STALLS_S)))
        return faults

    def _shuffled(self, choices: list[FaultChoice]) -> Iterator[FaultChoice]:
        while True:
            yield from self._random.sample(choices, len(choices))

    def _fault(self, choice: FaultChoice, seconds: float) -> RequestFault:
        nth = next(choice.positions)
        seconds = min(seconds, self._selection.max_pause) if choice.fault.kind in STALLS else 0.0
        return choice.fault._replace(nth=nth, seconds=seconds, overtaken_by=max(0, choice.last - nth))

    def note_injected(self, events: Collection[FaultEvent]) -> None:
        for event in events:
            self._untested.pop((event.client, event.api, event.fault.target), None)

    def untested(self) -> list[str]:
        """For each client, a line with its requests that have had no fault."""
        requests: dict[str, list[str]] = {}
        for (client, api, target), why in self._untested.items():
            requests.setdefault(client, []).append(f"{api} of {target} ({why})" if why else f"{api} of {target}")
        return [f"no fault for client {client} at {', '.join(texts)}" for client, texts in requests.items()]


def _may_draw(kind: str, request: SeenRequest) -> bool:
    if request.api == "Fetch" and KINDS[kind].scope != request.target.scope:
        return False
    if (kind == "crash" and not request.from_application) or (kind == "fail_publish" and request.in_setup):
        return False
    return request.api in KINDS[kind].apis


class _FaultCollector(NamedFaults):
    """Collects the faults that parsed calls request, without injecting them."""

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
    """Parse calls as `RequestFault.call` writes them, with semicolons between them.

    :raises ValueError: the text is anything else.
    """
    parsed = _FaultCollector()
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
