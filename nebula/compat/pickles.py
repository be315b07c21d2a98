"""Loads the client's dataclasses from pickles that earlier releases have written."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields
from typing import Any, TypeVar

C = TypeVar("C", bound=type)


def reads_old_pickles(*layouts: str) -> Callable[[C], C]:
    """Let a dataclass with slots load pickles of earlier releases.
    Such a pickle is a list of values without their names.

    :param layouts: the field names of each release whose fields are not the first ones of today's;
        their number identifies it. New fields go at the end, and need no layout.
    """
    by_length = {len(layout.split()): layout.split() for layout in layouts}

    def setstate(self: Any, values: list[Any]) -> None:
        names = by_length.get(len(values)) or [field.name for field in fields(self)]
        self.__init__(**dict(zip(names, values, strict=False)))

    def accept(cls: Any) -> Any:
        cls.__setstate__ = setstate
        return cls

    return accept


CONSUME_LAYOUTS = (
    "partitions start reset until_end group auto_commit assignors instance listener",
    "partitions start reset until_end group auto_commit assignors instance give_up listener",
    "partitions start end reset group protocol auto_commit assignors instance give_up listener",
)
_FIRST_SETTINGS = """
    timeout request_timeout stall_timeout connect_timeout first_contact retry_first retry_max metadata_max_age topic_wait delivery_timeout
    linger batch_bytes buffer_bytes max_in_flight max_request_bytes acks compression idempotence fetch_max_bytes partition_fetch_bytes
    fetch_max_wait read_ahead_bytes isolation session_timeout heartbeat_interval rebalance_timeout max_poll_interval auto_commit_interval
"""  # noqa: E501
SETTINGS_LAYOUTS = f"client_id {_FIRST_SETTINGS}", f"client_id user password mechanism token {_FIRST_SETTINGS}"
