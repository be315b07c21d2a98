"""Runs a group member's `on_assign` and `on_revoke` in the program's thread or task, for loops and for workers."""

import inspect
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from nebula.client.checked_calls import CHECKS
from nebula.client.core.consuming.starts import Start
from nebula.client.core.membership.group import GroupConsumer
from nebula.client.core.membership.hooks import HookCall, PartitionHooks
from nebula.client.core.values import MAX_TIMEOUT_S, invalid_argument, partition_name
from nebula.client.host import ClientHost
from nebula.errors.client import ClientClosed
from nebula.model import TopicPartition


async def run_hooks(host: ClientHost, consumer: GroupConsumer, revokes_all: bool = False) -> None:
    """Make the calls that are due. An exception of a hook is raised.

    :param revokes_all: the program stops reading, so it gets `on_revoke` for all its partitions.
    """
    if (hooks := consumer.hooks) is None:
        return

    async def begin(_deadline: float) -> HookCall | None:
        return consumer.begin_hook(revokes_all)

    def give_back(call: HookCall | None) -> None:
        if call is not None:
            hooks.cancel()

    while (call := await host.run(begin, MAX_TIMEOUT_S, give_back)) is not None:
        starts = None
        try:
            starts = await _call(host, hooks, call)
        finally:
            with suppress(ClientClosed):
                host.schedule(hooks.end, starts)


async def serve_hooks(host: ClientHost, consumer: GroupConsumer, stop: Callable[[BaseException], object]) -> None:
    """Run a worker's hooks until it has left its group. An exception of one stops the worker."""
    with suppress(ClientClosed):
        while await host.run(lambda _deadline: consumer.wait_for_hook(), MAX_TIMEOUT_S):
            try:
                await run_hooks(host, consumer)
            except Exception as error:
                if consumer.closed is not None:
                    return
                assert consumer.hooks is not None
                host.schedule(consumer.hooks.end_assignments)
                stop(error)


async def _call(host: ClientHost, hooks: PartitionHooks, call: HookCall) -> dict[TopicPartition, Start]:
    name, hook = ("on_assign", hooks.on_assign) if call.is_assignment else ("on_revoke", hooks.on_revoke)
    result: Any = None if hook is None else hook([each.tp for each in call.positions])
    if inspect.isawaitable(result):
        if host.blocks:
            getattr(result, "close", lambda: None)()
            raise invalid_argument(name, hook, "a function that is not async, because this client blocks")
        result = await result
    if result is None or not call.is_assignment:
        return {}
    what = "the result of on_assign"
    if not isinstance(result, Mapping):
        raise invalid_argument(what, result, "None, or the offsets to start at, as in {('orders', 0): 90}")
    return {partition_name(what, tp): _start(what, start) for tp, start in result.items() if start is not None}


def _start(what: str, start: Any) -> Start:
    """A negative number is refused: a program means "unknown" by -1, and would get only the last record."""
    checked: Start = CHECKS["Where"](what, start)
    if (isinstance(checked, int) and checked < 0) or ":" in str(checked):
        raise invalid_argument(what, start, "an offset of 0 or more, 'earliest', 'latest', a time or None")
    return checked
