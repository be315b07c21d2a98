"""Nebula as Celery's broker.
Importing this package registers the URL scheme ``nebula://`` with kombu, Celery's messaging library.

kombu expects the model of AMQP: messages go to exchanges, and bindings route them to queues.
This package maps it to topics:

- A *task queue* is a topic and a share group of the same name (`task_queues`, `queue_admin`).
  A task with a due time is a scheduled record, until it is due or revoked (`revocation`).
- A *private queue* belongs to one process, and receives control commands, replies, events or results
  (`private_queues`). Such queues come and go with their processes, so they have no topics. Each is a position in the
  topic of its exchange.
- The bindings are the records of a compacted topic (`bindings`), so a sender need not know the workers' queues.

`transport` implements kombu's interfaces, `namespace` has what the connections of a process share, `topics` names and
creates the topics, `messages` defines the records, `options` checks the settings, and `requests` watches the start and
the cancellation of tasks. The client's thread fetches and renews locks, so a task may block the worker for any time.
A task in the worker's own process can block that thread too, so such a worker asks for longer locks.
"""

from importlib.util import find_spec
from typing import Any

from nebula.errors.extras import install_hint

if find_spec("celery") is None:
    raise ModuleNotFoundError(f"Celery is not installed (to install it: {install_hint('celery')})", name="celery")

from celery.signals import task_received, worker_init
from kombu.transport import TRANSPORT_ALIASES

from nebula.celery.requests import watch_request


def _enable_mingle(**_signal: object) -> None:
    """Let a new worker ask the others for the revoked tasks.
    Celery does that only with the transports that it lists."""
    from celery.worker.consumer.mingle import Mingle

    Mingle.compatible_transports.add("nebula")


def _detect_pool(sender: Any, **_signal: object) -> None:
    """Record whether tasks run in the worker's own process, as they do in every pool but prefork."""
    from nebula.celery.task_queues import PrefetchSlots

    name = sender.pool_cls if isinstance(sender.pool_cls, str) else sender.pool_cls.__module__
    PrefetchSlots.may_block = "prefork" not in name and name != "processes"


TRANSPORT_ALIASES["nebula"] = "nebula.celery.transport:KombuTransport"
worker_init.connect(_enable_mingle)
worker_init.connect(_detect_pool)
task_received.connect(watch_request)
