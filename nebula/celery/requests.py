"""Wraps two steps of a worker's requests, for which Celery sends no signal: their start, and their cancellation.

A prefetched task must not start once its lock is gone, because another worker gets it. The prefork pool is given a task
when a process is free. The other pools queue their tasks, and call `on_accepted` right before they run one. An early
acknowledgement is sent then too: Celery would leave it to its event loop, which the solo pool blocks.

The gevent pool reports a killed task as a success. The solo pool cannot kill a task, and raises that error within it.
In both cases Celery acknowledges the task in spite of `acks_late`. The prefork pool acknowledges no killed task, and
the threads pool lets its tasks finish.

If only a process of the prefork pool dies, Celery acknowledges its task unless `reject_on_worker_lost` is set, for fear
of an endless loop. A queue limits the attempts, so that option is on here unless the application has set it.
"""

import weakref
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any

from celery.exceptions import TaskRevokedError


def watch_request(sender: Any, request: Any, **_signal: object) -> None:
    """Receive Celery's signal `task_received`, whose sender is the worker's consumer."""
    channel, pool = request.message.channel, type(sender.pool).__module__.removeprefix("celery.concurrency.")
    if not hasattr(channel, "defer_start"):
        return
    if request.task.acks_late and request.task.reject_on_worker_lost is None:
        request.task.reject_on_worker_lost = True
    in_process = sender.pool.is_green or pool in ("thread", "solo")
    if may_start := channel.defer_start(request.message.delivery_tag, in_process and not request.task.acks_late):
        step = "on_accepted" if in_process else "execute_using_pool"
        error = import_module("greenlet").GreenletExit if sender.pool.is_green else TaskRevokedError
        setattr(request, step, partial(_start, weakref.ref(request), step, may_start, error))
    if (sender.pool.is_green or pool == "solo") and request.task.acks_late:
        request.cancel = partial(_cancel, weakref.ref(request))


def _start(
    reference: weakref.ref[Any], step: str, may_start: Callable[[], bool], error: type[Exception], *arguments: Any
) -> Any:
    """Run the wrapped `step` of a request, unless the task's lock is lost or the worker is stopping.

    In those cases, raise `error`, with which the pool skips a task silently.
    """
    request: Any = reference()
    state = import_module("celery.worker.state")
    is_stopping = any(flag is not None and flag is not False for flag in (state.should_stop, state.should_terminate))
    if is_stopping or not may_start():
        state.task_ready(request)
        raise error(request.id)
    return getattr(type(request), step)(request, *arguments)


def _cancel(reference: weakref.ref[Any], *arguments: Any, **options: Any) -> None:
    """Cancel a request. The channel is notified first, because the acknowledgement can come before `cancel` returns."""
    request: Any = reference()
    request.message.channel.interrupt(request.message.delivery_tag)
    type(request).cancel(request, *arguments, **options)
