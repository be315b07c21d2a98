"""The Celery application of `tests.celery.test_workers`.
Its tasks log their runs to files, which tests read without the broker."""

import ctypes
import json
import os
import signal
import time
from pathlib import Path
from typing import Any

from celery import Celery, Task, shared_task
from celery.exceptions import Reject
from kombu import Exchange, Queue
from kombu.common import Broadcast

import nebula.celery  # noqa: F401

SETTINGS = "TEST_CELERY_SETTINGS"
"""The environment variable with a worker's settings, as JSON."""


def create_app(**settings: Any) -> Celery:
    app = Celery(set_as_current=False)
    app.conf.update(
        {"result_backend": "rpc://", "timezone": "Asia/Tokyo", "accept_content": ["json", "pickle"], **settings}
    )
    return app


# Only workers know these queues, so senders depend on the bindings in the cluster.
app = create_app(
    task_queues=[
        Queue("celery"),
        Queue("mail:high", routing_key="mail:high"),
        Queue("feeds", Exchange("media", "topic"), routing_key="feed.#"),
        Broadcast("everyone"),
    ],
    **json.loads(os.environ.get(SETTINGS, "{}")),
)


def log_run(task: Task, path: str) -> None:
    request = task.request
    run = {"at": time.time(), "worker": request.hostname, "id": request.id, **request.delivery_info}
    with open(path, "a") as file:
        file.write(json.dumps(run) + "\n")


@shared_task(name="add")
def add(x: Any, y: Any) -> Any:
    return x + y


@shared_task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


@shared_task(name="mark", bind=True, ignore_result=True)
def mark(self: Task, path: str) -> None:
    log_run(self, path)


@shared_task(name="hold", bind=True, acks_late=True)
def hold(self: Task, path: str) -> None:
    """Run until the test creates the file PATH.go."""
    log_run(self, path)
    while not Path(f"{path}.go").exists():
        time.sleep(0.05)


@shared_task(name="hold_early", bind=True)
def hold_early(self: Task, path: str) -> None:
    """Like `hold`, with early acknowledgement."""
    log_run(self, path)
    while not Path(f"{path}.go").exists():
        time.sleep(0.05)


@shared_task(name="block", bind=True, acks_late=True)
def block(self: Task, path: str, seconds: int) -> None:
    """Keep the interpreter's lock, as a long C call does."""
    log_run(self, path)
    ctypes.PyDLL(None).sleep(seconds)


@shared_task(name="flaky", bind=True, autoretry_for=(OSError,), default_retry_delay=1)
def flaky(self: Task, path: str) -> int:
    log_run(self, path)
    if self.request.retries == 0:
        raise OSError("the first attempt fails")
    if self.request.retries == 1:
        raise self.retry(countdown=1)
    return self.request.retries


@shared_task(name="refuse", bind=True, acks_late=True)
def refuse(self: Task, path: str, requeue: bool) -> None:
    log_run(self, path)
    raise Reject("refused", requeue=requeue)


@shared_task(name="poison", bind=True, acks_late=True)
def poison(self: Task, path: str) -> None:
    """End the worker and its pool at once, as the memory limit of a container does."""
    log_run(self, path)
    os.killpg(0, signal.SIGKILL)


@shared_task(name="crash_once", bind=True, acks_late=True)
def crash_once(self: Task) -> str:
    if not self.request.delivery_info["redelivered"]:
        os.kill(os.getpid(), signal.SIGKILL)
    return "redelivered"
