"""The rows of managing jobs: keys, retries, schedules, dead letters, and a test's due jobs."""

import json
import threading
import time
from collections.abc import Iterator
from datetime import timedelta
from itertools import count
from typing import Any

from features.inputs import compact
from features.scene import Row, Scene, Side
from nebula.client import Message, Retry
from nebula.client.core.jobs.dead_letters import LetterRoute
from nebula.records.retries import RetryState, retry_id, retry_topic
from nebula.records.schedules import Schedule, schedule_topic
from nebula.testing.external import ExternalBroker
from nebula.testing.processes import eventually

TENANTS, HOUR_MS = 50, 3_600_000


class Queue:
    """A queue with the jobs of several tenants. `create` replaces it with a new one."""

    def __init__(self, scene: Scene, rows: list[Any], configs: dict[str, str] | None = None) -> None:
        self._scene, self._client, self._configs = scene, scene.client, configs
        self._rows = [(b"tenant-%d" % (at % TENANTS), value) for at, (_key, value) in enumerate(rows)]
        self.name = ""
        """The name of its topic and of its group."""

    def create(self) -> None:
        """Run the first job, so that the group exists. It is left as a retry."""

        def postpone(_job: Message) -> None:
            stop.set()
            raise Retry(7200)

        stop, self.name = threading.Event(), self._scene.topic([(None, b"first")])
        if self._configs:
            self._client.alter_group_configs(self.name, self._configs)
        self._client.run_jobs(postpone, self.name, group=self.name, stop=stop)

    def create_with_jobs(self) -> None:
        self.create()
        self._client.publish_many(self.name, self._rows)

    def run_jobs(self) -> int:
        def handle(job: Message) -> None:
            if job.offset and next(numbers) == len(self._rows):
                stop.set()

        stop, numbers = threading.Event(), count(1)
        self._client.run_jobs(handle, self.name, group=self.name, stop=stop)
        return next(numbers) - 1

    def store_retries(self) -> int:
        """Store a retry of each job, as a worker does."""
        now_ms, retries, records = int(1000 * time.time()), retry_topic(self.name), []
        for offset, (key, value) in enumerate(self._rows, 1):
            state = RetryState(self.name, 0, offset, now_ms, 1, 1, 0, now_ms + HOUR_MS, f"OSError: request {offset}")
            stored = Schedule(state.due_ms, key, value, state.headers(())).stored()
            records.append((retry_id(state, key, value), *stored))
        self._client.publish_many(schedule_topic(retries), records)
        eventually("the index", lambda: self._client.schedules(retries, limit=0)[0].pending > len(records))
        return len(records)

    def retry_now(self) -> int:
        """Make the stored retries due, and wait for their delivery."""
        retried = self._client.retry_jobs(self.name, error="OSError")
        eventually("the delivery", lambda: self._client.schedules(retry_topic(self.name), limit=0)[0].pending == 1)
        return retried

    def discard_retries(self) -> int:
        return self._client.discard_jobs(self.name, error="OSError")

    def create_with_retries(self) -> None:
        self.create()
        self.store_retries()


def job_rows(s: Scene) -> Iterator[Row]:
    """Finding jobs is compared with the node's plain way to read each record."""
    queue, read = Queue(s, s.rows), s.get("GET of lines", f"/topics/{s.source}/records")

    def list_by_command() -> int:
        return sum(row["ready"] for row in json.loads(s.command("job", "list", queue.name, *list_options))["keys"])

    def list_by_console() -> int:
        return sum(row["ready"] for row in json.loads(s.http(f"/api/jobs/{queue.name}?top_keys=100&current=1"))["keys"])

    def discard_by_command() -> int:
        output = s.command("job", "discard", queue.name, "--key", "tenant-0", "--yes")
        return s.count if int(output.split()[0].replace(b",", b"")) == of_tenant else 0

    def discard_by_console() -> int:
        body = compact({"group": queue.name, "all": True, "state": "ready"})
        text = json.loads(s.http("/api/actions/job-discard", body, "application/json"))["text"]
        return int(text.split()[0].replace(",", ""))

    def discard_by_client() -> int:
        plan = s.client.plan_discard(queue.name, key="tenant-0")
        return s.count if s.client.discard_jobs(queue.name, key="tenant-0", plan=plan) == of_tenant else 0

    list_options, of_tenant = ("--top-keys", 100, "-o", "json"), len(range(0, s.count, TENANTS))
    for name, work in (
        ("job list, by key", list_by_command),
        ("console: jobs by key", list_by_console),
        ("list_jobs, by key", lambda: sum(row.ready for row in s.client.list_jobs(queue.name, top_keys=100).keys)),
        ("job discard --key", discard_by_command),
        ("console: discard ready jobs", discard_by_console),
        ("plan_discard and discard_jobs", discard_by_client),
    ):
        yield Row(Side(f"{name} (node)", work, queue.create_with_jobs), read, s.count)
    storing = Side("storing them (node)", queue.store_retries, queue.create)
    for name, work in ("discard retries", queue.discard_retries), ("run retries now", queue.retry_now):
        yield Row(Side(f"{name} (node)", work, queue.create_with_retries), storing, s.count)
    plain, fair = Queue(s, s.few), Queue(s, s.few, {"nebula.fair.keys": "true"})
    in_order = Side("without them (node)", plain.run_jobs, plain.create_with_jobs)
    yield Row(Side("run_jobs with fair keys (node)", fair.run_jobs, fair.create_with_jobs), in_order, len(s.few))
    with ExternalBroker(s.cluster.bootstrap, clean_up=False) as broker:
        due = Side(
            "run_due_jobs", lambda: len(broker.run_due_jobs(id, plain.name, group=plain.name)), plain.create_with_jobs
        )
        yield Row(due, Side("run_jobs", plain.run_jobs, plain.create_with_jobs), len(s.few))


def delivery_rows(s: Scene) -> Iterator[Row]:
    """The rows in which stored records are published again."""
    topics: list[str] = []

    def deliver() -> int:
        for key, value in s.rows:
            s.client.publish_later(topics[-1], key, value, at=timedelta(0))
        s.client.flush()
        return s.peer_consume(topics[-1])

    posting = Side("POST of lines (node)", s.post_lines)
    yield Row(
        Side("storing and delivering schedules (node)", deliver, lambda: topics.append(s.topic())), posting, s.count
    )

    def add_letters() -> None:
        topics.append(s.topic())
        records = (Message(s.sink, 0, offset, 0, *row, ()) for offset, row in enumerate(s.rows))
        letters = (LetterRoute(topics[-1]).letter(each, ValueError("bad"), None) for each in records)
        s.client.publish_many(topics[-1], [(each["key"], each["value"], each["headers"]) for each in letters])

    def copy() -> int:
        def produce(letter: Any) -> bool:
            s.producer.produce(s.sink, letter.value(), letter.key(), headers=letter.headers())
            return True

        return s.peer_consume(topics[-1], produce) - s.producer.flush()

    def resend() -> int:
        return sum(s.client.resend_dead_letters(topics[-1]).topics.values())

    yield Row(Side("resend_dead_letters", resend, add_letters), Side("confluent-kafka", copy, add_letters), s.count)
