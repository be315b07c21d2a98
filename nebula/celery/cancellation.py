"""Keeps the tasks that a cold shutdown of the gevent or solo pool interrupts.

The gevent pool reports a killed task as a success. The solo pool cannot kill a task, and raises that error within it. In both cases
Celery acknowledges the task in spite of `acks_late`. It sends no signal when it cancels one, so this module wraps the request's `cancel`.
The prefork pool acknowledges no killed task, and the threads pool lets its tasks finish.
"""

from __future__ import annotations

import weakref
from functools import partial
from typing import Any


def watch_request(sender: Any, request: Any, **_signal: object) -> None:
    """Receive Celery's signal `task_received`, whose sender is the worker's consumer."""
    interrupts = sender.pool.is_green or type(sender.pool).__module__ == "celery.concurrency.solo"
    if interrupts and request.task.acks_late and hasattr(request.message.channel, "interrupt"):
        request.cancel = partial(_cancel, weakref.ref(request))


def _cancel(reference: weakref.ref[Any], *arguments: Any, **options: Any) -> None:
    """Tell the channel first, because the acknowledgement can come before `cancel` returns."""
    request: Any = reference()
    request.message.channel.interrupt(request.message.delivery_tag)
    type(request).cancel(request, *arguments, **options)
