"""Repeats what a node asks of a partition's leader, a coordinator or the controller, while that role moves."""

import math
from collections.abc import Awaitable, Callable

from nebula.broker.process.clock import Clock, pause

PAUSE_S = 0.1


async def retry_while_transient[T](
    clock: Clock, attempt: Callable[[], Awaitable[T]], is_transient: Callable[[Exception], bool], timeout_s: float
) -> T:
    """Return the result of `attempt`. A transient error is raised only `timeout_s` after the first one."""
    deadline = math.inf
    while True:
        try:
            return await attempt()
        except Exception as error:
            deadline = min(deadline, clock.seconds() + timeout_s)
            if not is_transient(error) or clock.seconds() >= deadline:
                raise
        await pause(clock, PAUSE_S)
