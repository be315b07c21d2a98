"""The kinds of faults, the requests that they apply to, and their descriptions."""

from __future__ import annotations

import json
from typing import NamedTuple

TOPIC, GROUP, TRANSACTIONAL_ID = "topic", "group", "transactional_id"
ANY = "*"
"""The name that matches every topic, group or transactional ID."""
COMMITS = frozenset({"OffsetCommit", "TxnOffsetCommit"})
RETRIED = COMMITS | {"Produce", "EndTxn"}
ACKNOWLEDGE = "ShareAcknowledge"
"""Stands for ShareFetch too, if that carries acknowledgements."""


class RequestFaultKind(NamedTuple):
    """One kind of fault."""

    scope: str
    """What the first argument of its method names."""
    apis: frozenset[str]
    text: str


KINDS = {
    "lose_ack": RequestFaultKind(TOPIC, RETRIED | {ACKNOWLEDGE}, "{request} succeeds, but its response is lost"),
    "delay_request": RequestFaultKind(TOPIC, RETRIED, "{request} is delayed, and arrives after the client's retry"),
    "rebalance": RequestFaultKind(GROUP, COMMITS, "the group rebalances just before {request}, which is rejected"),
    "fail_commit": RequestFaultKind(GROUP, COMMITS, "{request} fails, and no offset is stored"),
    "expire_lock": RequestFaultKind(GROUP, frozenset({ACKNOWLEDGE}), "the worker's locks expire just before {request}"),
    "fence_producer": RequestFaultKind(
        TRANSACTIONAL_ID, frozenset({"EndTxn"}), "the producer is fenced just before {request}"
    ),
    "move_leader": RequestFaultKind(TOPIC, frozenset({"Produce"}), "the leaders change just before {request}"),
    "pause": RequestFaultKind(TOPIC, RETRIED | {ACKNOWLEDGE}, "the broker pauses for {seconds:g} s before {request}"),
    "restart": RequestFaultKind(TOPIC, RETRIED | {ACKNOWLEDGE}, "the broker restarts, and {request} is lost"),
}
"""The kinds, by the names of their methods."""


class FaultNotInjected(AssertionError):
    """A test has asked for a fault that never happened, so it has not tested what it claims."""


class FaultTarget(NamedTuple):
    """A topic, a group or a transactional ID."""

    scope: str
    name: str

    def __str__(self) -> str:
        scope = "transactional ID" if self.scope == TRANSACTIONAL_ID else self.scope
        return f"any {scope}" if self.name == ANY else f"{scope} {self.name}"

    def covers(self, other: FaultTarget) -> bool:
        return self.scope == other.scope and self.name in (ANY, other.name)


class RequestFault(NamedTuple):
    """A fault at the `nth` request for its target or, if it does not apply to that one, at the next to which it does."""

    kind: str
    target: FaultTarget
    nth: int = 1
    seconds: float = 0.0
    overtaken_by: int = 0
    """How many requests after its retry overtake a delayed request."""

    def call(self) -> str:
        """The method call that requests this fault, as source text."""
        name = json.dumps(self.target.name, ensure_ascii=False)
        arguments = [name if self.target.scope == KINDS[self.kind].scope else f"{self.target.scope}={name}"]
        if self.kind == "pause":
            arguments.insert(0, f"{self.seconds:g}")
        elif self.seconds:
            arguments.append(f"seconds={self.seconds:g}")
        if self.overtaken_by:
            arguments.append(f"overtaken_by={self.overtaken_by}")
        return f"{self.kind}({', '.join(arguments)}, nth={self.nth})"


class FaultEvent(NamedTuple):
    """A fault that has happened."""

    fault: RequestFault
    api: str
    number: int
    """The position of the request among those for the fault's target, from 1."""
    at_s: float
    """Seconds since the first fault was requested."""
    lost: bool = False
    """Whether the request was delayed, and had not arrived when the test ended."""

    def __str__(self) -> str:
        request = f"the {ordinal(self.number)} {self.api} of {self.fault.target}"
        if self.lost:
            return f"the connection closes, and {request} never arrives"
        text = KINDS[self.fault.kind].text.format(request=request, seconds=self.fault.seconds)
        count = self.fault.overtaken_by
        return f"{text} and {count} later request{'s' * (count != 1)}" if count else text


def ordinal(number: int) -> str:
    suffix = "th" if 10 <= number % 100 <= 20 else {1: "st", 2: "nd", 3: "rd"}.get(number % 10, "th")
    return f"{number}{suffix}"
