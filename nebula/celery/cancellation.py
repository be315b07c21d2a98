"""Keeps the tasks that a cold shutdown of the gevent pool interrupts.

That pool reports a killed task as a success, so Celery acknowledges it in spite of `acks_late`. Celery sends no signal when it cancels
such a task, so this module wraps the request's `cancel`.
"""

from __future__ import annotations

import weakref
from functools import partial
from typing import Any


def watch_request(sender: Any, request: Any, **_signal: object) -> None:
    """Receive Celery's signal `task_received`, whose sender is the worker's consumer."""
    if sender.pool.is_green and request.task.acks_late and hasattr(request.message.channel, "interrupt"):
        request.cancel = partial(_cancel, weakref.ref(request))


def _cancel(reference: weakref.ref[Any], *arguments: Any, **options: Any) -> None:
    """Tell the channel first, because the acknowledgement can come before `cancel` returns."""
    request: Any = reference()
    request.message.channel.interrupt(request.message.delivery_tag)
    type(request).cancel(request, *arguments, **options)
