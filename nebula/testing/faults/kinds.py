"""The kinds of faults, the requests that they apply to, and their descriptions."""

import json
from typing import NamedTuple

TOPIC, GROUP, TRANSACTIONAL_ID = "topic", "group", "transactional_id"
ANY = "*"
"""The name that matches every topic, group or transactional ID."""
COMMITS = frozenset({"OffsetCommit", "TxnOffsetCommit"})
RETRIED = COMMITS | {"Produce", "EndTxn"}
ACKNOWLEDGE = "ShareAcknowledge"
"""Stands for ShareFetch too, if that carries acknowledgements."""
WRITES = RETRIED | {ACKNOWLEDGE}
"""The APIs whose requests a fault counts, unless it names another."""
LOOKUPS = frozenset({"ListOffsets", "OffsetFetch", "FindCoordinator"})
READS = LOOKUPS | {"Fetch", "Heartbeat", "Metadata"}
"""Heartbeat stands for ConsumerGroupHeartbeat too. A Fetch counts only if it returns records."""
READS_OF = {
    TOPIC: ("Fetch", "ListOffsets", "Metadata"),
    GROUP: ("Fetch", "FindCoordinator", "Heartbeat", "OffsetFetch"),
    TRANSACTIONAL_ID: (),
}
MEMBER_APIS = COMMITS | {"Fetch", "Heartbeat"}
OWN_CLIENT = "nebula-testing"
"""The client ID of the test broker's own requests, which get no faults."""


class RequestFaultKind(NamedTuple):
    """One kind of fault."""

    scope: str
    """The kind of resource that the first argument of the fault's method names."""
    apis: frozenset[str]
    text: str


KINDS = {
    "lose_ack": RequestFaultKind(TOPIC, WRITES, "{request} succeeds, but its response is lost"),
    "delay_request": RequestFaultKind(TOPIC, RETRIED, "{request} is delayed, and arrives after the client's retry"),
    "delay_response": RequestFaultKind(TOPIC, WRITES | READS, "the response to {request} takes {seconds:g} s"),
    "refuse": RequestFaultKind(
        TOPIC, LOOKUPS | {"Produce", "Fetch", "Heartbeat"}, "{request} and its retries are refused for {seconds:g} s"
    ),
    "fail_publish": RequestFaultKind(TOPIC, frozenset({"Produce"}), "{request} fails for good, and nothing is stored"),
    "rebalance": RequestFaultKind(GROUP, MEMBER_APIS, "a member loses its partitions just before {request}"),
    "join_member": RequestFaultKind(GROUP, MEMBER_APIS, "another member joins just before {request}, and soon leaves"),
    "fail_commit": RequestFaultKind(GROUP, COMMITS, "{request} fails, and no offset is stored"),
    "expire_lock": RequestFaultKind(GROUP, frozenset({ACKNOWLEDGE}), "the worker's locks expire just before {request}"),
    "fence_producer": RequestFaultKind(
        TRANSACTIONAL_ID, frozenset({"EndTxn"}), "the producer is fenced just before {request}"
    ),
    "move_leader": RequestFaultKind(TOPIC, frozenset({"Produce"}), "the leaders change just before {request}"),
    "pause": RequestFaultKind(TOPIC, WRITES, "the broker pauses for {seconds:g} s before {request}"),
    "restart": RequestFaultKind(TOPIC, WRITES, "the broker restarts, and {request} is lost"),
    "crash": RequestFaultKind(TOPIC, WRITES, "the application is killed, and {request} {fate}"),
}
"""The kinds, by the names of their methods."""
STALLS = frozenset({"pause", "delay_response", "refuse"})
"""The kinds whose methods take a duration first."""


class FaultNotInjected(AssertionError):
    """A test has asked for a fault that never happened, so it has not tested what it claims."""

    @classmethod
    def of(cls, reasons: list[str]) -> FaultNotInjected:
        return cls("\n  ".join(["a fault that the test asked for never happened:", *reasons]))


class FaultTarget(NamedTuple):
    """A topic, a group or a transactional ID. In a fault, "#2" names the second one whose requests it could count."""

    scope: str
    name: str

    def __str__(self) -> str:
        scope = "transactional ID" if self.scope == TRANSACTIONAL_ID else self.scope
        return f"any {scope}" if self.name == ANY else f"{scope} {self.name}"


class RequestFault(NamedTuple):
    """A fault at the `nth` request for its target or, if it does not apply to that one,
    at the next to which it does."""

    kind: str
    target: FaultTarget
    nth: int = 1
    seconds: float = 0.0
    overtaken_by: int = 0
    """How many requests after its retry overtake a delayed request."""
    api: str = ""
    """The API whose requests count. If it is empty, those of `WRITES` do."""
    client: str = ""
    """A shell pattern for the client IDs whose requests count. If it is empty, all do."""
    handled: bool = False
    """Whether the broker handles the request before a crash."""

    def call(self) -> str:
        """The method call that requests this fault, as source text."""
        name = json.dumps(self.target.name, ensure_ascii=False)
        arguments = [name if self.target.scope == KINDS[self.kind].scope else f"{self.target.scope}={name}"]
        if self.kind in STALLS:
            arguments.insert(0, f"{self.seconds:g}")
        elif self.seconds:
            arguments.append(f"seconds={self.seconds:g}")
        options = {"overtaken_by": self.overtaken_by, "api": self.api, "client": self.client, "handled": self.handled}
        for option, value in options.items():
            if value:
                arguments.append(f"{option}={json.dumps(value) if isinstance(value, str) else value}")
        return f"{self.kind}({', '.join(arguments)}, nth={self.nth})"


class FaultEvent(NamedTuple):
    """A fault that has happened."""

    fault: RequestFault
    api: str
    number: int
    """The position of the request among those for the fault's target, from 1."""
    at_s: float
    """When the request arrived, on the monotonic clock."""
    client: str
    lost: bool = False
    """Whether the request was delayed, and had not arrived when the test ended."""

    def __str__(self) -> str:
        request = f"the {ordinal(self.number)} {self.api} of {self.fault.target}"
        if self.lost:
            return f"the connection closes, and {request} never arrives"
        if self.fault.kind == "refuse" and not self.fault.seconds:
            return f"{request} is refused once"
        fate = "has succeeded" if self.fault.handled else "is lost"
        text = KINDS[self.fault.kind].text.format(request=request, seconds=self.fault.seconds, fate=fate)
        count = self.fault.overtaken_by
        return f"{text} and {count} later request{'s' * (count != 1)}" if count else text


def counted_api(api: str) -> str:
    """The value of `RequestFault.api` with which a fault counts the requests of an API."""
    return "" if api in WRITES else api


def ordinal(number: int) -> str:
    suffix = "th" if 10 <= number % 100 <= 20 else {1: "st", 2: "nd", 3: "rd"}.get(number % 10, "th")
    return f"{number}{suffix}"
