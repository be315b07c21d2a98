"""The responses and refusals of groups, as values that tests can compare."""

from collections.abc import Callable
from typing import Any

from nebula.cluster.groups import GroupError


def code(outcome: object) -> int:
    """Kafka's error code of a refusal; 0 for a response."""
    return outcome.kafka_code if isinstance(outcome, GroupError) else 0


def codes(outcomes: list[Any]) -> list[int]:
    return [code(outcome) for outcome in outcomes]


def refusal(request: Callable[..., None], *args: Any) -> int:
    """The error code with which a request is refused at once; 0 if it is not."""
    try:
        request(*args)
    except GroupError as refused:
        return refused.kafka_code
    return 0


def asked(request: Callable[..., None], *args: Any) -> None:
    """Make a request whose last argument is its reply. That also gets a refusal that comes at once."""
    try:
        request(*args)
    except GroupError as refused:
        args[-1](refused)
