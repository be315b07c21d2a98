"""Programs of the releases since 0.4.0 have the same outcomes with the checkout: which jobs run and when, the status of
`doctor` after ordinary work, and the bugs that `--nebula-faults` finds.

Each program starts its own broker. A release's wrong outcome is listed with its correction.
"""

from __future__ import annotations

import json
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.levels import EIGHTH, SEVENTH, SIXTH, Level
from tests.system.upgrades.releases import RELEASES, run

TIER = "full"
ALSO_TESTS = ("client", "testing/faults")

JOBS = """
import collections, itertools, json, threading, time
from nebula.testing import Broker

def work(broker, topic, **options):
    starts, stop, client = collections.defaultdict(list), threading.Event(), broker.client()
    def handle(job):
        starts[job.text()].append(time.monotonic())
        if job.text() == "invalid":
            raise ValueError
        if job.text() == "failing" or (job.text() == "flaky" and len(starts["flaky"]) < 3):
            raise OSError
    client.create_topic(topic, 1)
    client.publish_many(topic, list(zip("aabcd", ["failing", "same key", "invalid", "flaky", "healthy"])))
    worker = threading.Thread(target=client.run, args=(handle, topic), kwargs=dict(group=topic, stop=stop, **options))
    worker.start()
    try:
        letters = sorted(each.text() for each in itertools.islice(client.consume(topic + "-dead", timeout=90), 2))
        while "same key" not in starts:
            time.sleep(0.05)
    finally:
        stop.set()
        worker.join()
    pauses = [later - earlier for earlier, later in itertools.pairwise(starts["failing"])]
    return {
        "attempts": {job: len(times) for job, times in starts.items()},
        "letters": letters,
        "after the failing job": [job for job, times in starts.items() if times[-1] > starts["failing"][-1]],
        "wrong pauses": [each for at, each in enumerate(pauses) if not -0.05 < each - 0.5 * 2**at < 3.5],
    }

with Broker() as broker:
    for topic in ("orders", "mails"):
        broker.client().create_topic(topic + "-dead", 1)
    print(json.dumps({"consumer group": work(broker, "orders"), "queue": work(broker, "mails", protocol="share")}))
"""

DOCTOR = """
import json, subprocess, sys
from datetime import timedelta
from nebula.testing import Broker

def doctor():
    command = [sys.executable, "-c", "from nebula.cli.main import main; main()", "doctor", "-b", broker.bootstrap]
    return subprocess.run(command, capture_output=True).returncode

with Broker() as broker:
    client, statuses = broker.client(), {}
    client.publish_many("mails", [("k", "not JSON")] * 3)
    client.publish("mails", "k", "later", at=timedelta(days=1))
    client.run(lambda record: record.json(), "mails", group="readers", timeout=1)
    statuses["dead letters and a schedule"] = doctor()
    with client.consume("mails", group="mailers", protocol="share", timeout=60) as jobs:
        jobs.reject(next(jobs))
        jobs.release(next(jobs), delay=3600)
    statuses["a rejected, a delayed and a waiting job"] = doctor()
    client.resend_dead_letters("mails-dead")
    statuses["a resend"] = doctor()
print(json.dumps(statuses))
"""

APPLICATION_TESTS = """
import pytest

def handled(nebula, **options):
    client, seen = nebula.client(), []
    client.publish("mails", "k", "v")

    client.run(lambda job: seen.append(job.offset), "mails", group="mailers", timeout=3, **options)
    return seen

def stored(nebula, **settings):
    nebula.client(**settings).publish("mails", "k", "v")
    return len(list(nebula.client().consume("mails", until_end=True)))

@pytest.mark.nebula_faults("expire_lock")
def test_job_that_must_run_once(nebula):
    assert handled(nebula, protocol="share") == [0]

@pytest.mark.nebula_faults("expire_lock")
def test_idempotent_job(nebula):
    assert set(handled(nebula, protocol="share")) == {0}

@pytest.mark.nebula_faults("lose_ack")
def test_producer_without_idempotence(nebula):
    assert stored(nebula, idempotence=False) == 1

@pytest.mark.nebula_faults("lose_ack")
def test_idempotent_producer(nebula):
    assert stored(nebula) == 1
"""
FAULTS = f"""
import json, os, pathlib, re, subprocess, sys, tempfile

with tempfile.TemporaryDirectory() as folder:
    pathlib.Path(folder, "test_application.py").write_text({APPLICATION_TESTS!r})
    options = ["-p", "nebula.testing.pytest_plugin", "-rA", "--nebula-faults=2", "--nebula-seed=1"]
    environ = os.environ | dict(PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    done = subprocess.run([sys.executable, "-m", "pytest", *options], cwd=folder, env=environ, capture_output=True)
found = re.findall(r"^(PASSED|FAILED|ERROR) test_application.py::test_([a-z_]+)", done.stdout.decode(), re.M)
print(json.dumps(dict(map(reversed, found))))
"""


POSTPONING = """
import json, logging, subprocess, sys, tempfile, threading, time
from nebula.client import Acl, Retry
from nebula.errors import ClientError
from nebula.testing import Broker

def until(condition, seconds=60):
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.1)

def start(client, handle, topic, **options):
    worker = threading.Thread(target=client.run, args=(handle, topic), kwargs=dict(options, stop=stop), daemon=True)
    worker.start()
    workers.append(worker)

def start_queue(admin, client):
    def send(job):
        attempts.append(job.text())
        if attempts.count(job.text()) == 1:
            raise Retry(11)
        sent.append(job.text())
    admin.publish_many("eu.orders", [(None, each) for each in "abc"])
    start(client, send, "eu.orders", group="mail.orders", protocol="share")
    until(lambda: len(attempts) >= 3)

def finish(outcome):
    stop.set()
    for worker in workers:
        worker.join()
    print(json.dumps(outcome))

stop, workers, attempts, sent = threading.Event(), [], [], []
"""
"""The beginning of the programs with a queue whose worker postpones each job once."""

LEAST_PERMISSIONS = f"""{POSTPONING}
with tempfile.NamedTemporaryFile("w") as file:
    print(password := "a long password for a test", file=file, flush=True)
    with Broker(auth="on", admin_password_file=file.name) as broker:
        users = "admin", "worker", "monitor"
        admin, worker, monitor = (broker.client(user=each, password=password) for each in users)
        admin.create_topic("eu.orders", 1)
        for user in users[1:]:
            admin.set_password(user, password)
        admin.add_acls([
            Acl("User:worker", "read", "topic", "eu.orders"),
            Acl("User:worker", "read", "group", "mail.orders"),
            Acl("User:monitor", "describe", "group", "mail.orders"),
        ])
        start_queue(admin, worker)
        try:
            members = len(monitor.describe_group("mail.orders").members)
        except ClientError as error:
            members = type(error).__name__
        until(lambda: len(sent) == 3)
        finish(dict(members=members, sent=sorted(sent)))
"""

PATTERN_READERS = f"""{POSTPONING}
from confluent_kafka import Consumer

with Broker(group_consumer_heartbeat=0.5) as broker:
    client, pattern, by_broker, by_client = broker.client(), "^.*[.]orders$", [], []
    client.create_topic("eu.orders", 1)
    start(broker.client(), by_broker.append, pattern, group="billing", protocol="consumer")
    archive = Consumer({{
        "bootstrap.servers": broker.bootstrap, "group.id": "archive", "auto.offset.reset": "earliest",
        "topic.metadata.refresh.interval.ms": 500,
    }})
    archive.subscribe([pattern])

    def poll():
        by_client.extend(each for each in archive.consume(10, 0) if not each.error())

    start_queue(client, broker.client())
    until(lambda: poll() or min(map(len, (sent, by_broker, by_client))) >= 3)
    until(lambda: poll() or min(len(by_broker), len(by_client)) >= 6, 5)
    archive.close()
    finish(dict(by_broker=len(by_broker), by_client=len(by_client)))
"""

WAITING_FOR_NO_LAG = f"""{POSTPONING}
def by_command():
    main = [sys.executable, "-c", "from nebula.cli.main import main; main()"]
    output = subprocess.check_output([*main, "group", "lag", "mail.orders", "-o", "json", "-b", broker.bootstrap])
    return sum(row["lag"] for row in json.loads(output))

def by_client():
    return sum(row.lag for row in client.group_lag("mail.orders"))

def have_gone_on():
    for lag in (by_client, by_command):
        if lag.__name__ not in finished and lag() == 0:
            finished[lag.__name__] = len(sent)
    return len(finished) == 2

with Broker() as broker:
    client, finished = broker.client(), dict()
    client.create_topic("eu.orders", 1)
    start_queue(client, broker.client())
    until(have_gone_on)
    finish(finished)
"""


class OutcomeTests(SynchronousTestCase):
    def check(
        self, program: str, expected: dict[str, Any], wrong: dict[Level, dict[str, Any]], since: Level = SIXTH
    ) -> None:
        """:param wrong: by a release's level, its outcomes that were corrected since."""
        self.assertEqual(json.loads(run(None, program)), expected)
        for release in (each for each in RELEASES if each.level >= since):
            self.assertEqual(json.loads(run(release, program)), expected | wrong.get(release.level, {}))

    def test_jobs(self) -> None:
        """If this failed, a worker with the defaults would try other jobs, in another order or after other pauses."""

        def outcome(failing: int, held_back: list[str]) -> dict[str, Any]:
            return {
                "attempts": {"failing": failing, "flaky": 3, "invalid": 1, "healthy": 1, "same key": 1},
                "letters": ["failing", "invalid"],
                "after the failing job": held_back,
                "wrong pauses": [],
            }

        self.check(JOBS, {"consumer group": outcome(6, ["same key"]), "queue": outcome(5, [])}, {})

    def test_least_permissions(self) -> None:
        """If this failed, a worker or a monitor would need another ACL after an upgrade."""
        self.check(LEAST_PERMISSIONS, {"members": 1, "sent": [*"abc"]}, {EIGHTH: {"members": "NotAuthorised"}}, SEVENTH)

    def test_readers_by_pattern(self) -> None:
        """If this failed, a group that reads by pattern would get another group's retries, whoever matches it."""
        readers = "by_broker", "by_client"
        self.check(PATTERN_READERS, dict.fromkeys(readers, 3), {EIGHTH: dict.fromkeys(readers, 6)}, SEVENTH)

    def test_scripts_that_wait_for_no_lag(self) -> None:
        """If this failed, such a script would go on before the jobs have finished, or never."""
        scripts = "by_client", "by_command"
        self.check(WAITING_FOR_NO_LAG, dict.fromkeys(scripts, 3), {EIGHTH: dict.fromkeys(scripts, 0)}, SEVENTH)

    def test_doctor(self) -> None:
        """If this failed, a script that waits for `doctor` would stop because of an application's ordinary work."""
        steps = "dead letters and a schedule", "a rejected, a delayed and a waiting job", "a resend"
        self.check(DOCTOR, dict.fromkeys(steps, 0), {})

    def test_bugs_that_faults_find(self) -> None:
        """If this failed, `--nebula-faults` would miss a bug that it has found before, or fail a correct program."""
        expected = dict.fromkeys(("job_that_must_run_once", "producer_without_idempotence"), "FAILED")
        expected |= dict.fromkeys(("idempotent_job", "idempotent_producer"), "PASSED")
        self.check(FAULTS, expected, {SEVENTH: {"job_that_must_run_once": "PASSED"}})
