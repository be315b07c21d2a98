"""`pytest --nebula-faults` as a process: it finds a bug, shrinks the faults, and repeats them."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support import ROOT
from tests.support.tools import run

TIER = "full"

OLDEST = "pytest==7.3.2", "pluggy==0.12.0"
SUITE = """
import uuid, pytest
setups, runs = [], []

@pytest.fixture(scope="module")
def shared():
    setups.append(1)
    yield
    print("shared fixture set up", len(setups), "time, and ended")

def store(nebula, topic, **settings):
    client = nebula.client(**settings)
    client.publish(topic, None, "a", partition=0)
    assert len(list(client.consume(topic, until_end=True))) == 1

@pytest.mark.nebula_faults("lose_ack", "move_leader")
def test_duplicates(nebula):
    store(nebula, uuid.uuid4().hex, idempotence=False)

@pytest.mark.nebula_faults(False)
def test_misspelled(nebula):
    nebula.lose_ack("odrers")

def test_without_requests(nebula):
    pass

@pytest.mark.nebula_faults("lose_ack")
def test_flaky(nebula):
    store(nebula, "t")
    runs.append(1)
    assert len(runs) == 1

@pytest.mark.nebula_faults(exclude=["pause", "restart"])
class TestCorrect:
    def test_idempotent(self, nebula, shared):
        assert not vars(self)
        self.used = True
        store(nebula, "t")
"""
SHARED = """
import unittest, pytest
from nebula.testing import Broker

pytestmark = pytest.mark.nebula_faults("lose_ack")

def store(broker, topic, idempotence=False):
    client = broker.client(idempotence=idempotence)
    client.create_topic(topic, 1)
    client.publish(topic, None, "a")
    assert len(list(client.consume(topic, until_end=True))) == 1

class InSetUp(unittest.TestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())

    def test_duplicates(self):
        store(self.broker, "t")

def test_three_nodes():
    with Broker(nodes=3) as broker:
        store(broker, "t")

@pytest.fixture(scope="session")
def shared():
    with Broker() as broker:
        store(broker, "of-the-session")
        yield broker

def test_correct(shared):
    store(shared, "correct", idempotence=True)
    assert len(list(shared.client().consume("of-the-session", until_end=True))) == 1

def test_duplicates(shared, tmp_path):
    store(shared, tmp_path.name)

@pytest.mark.nebula_replay('lose_ack("marked")')
@pytest.mark.nebula_faults(False)
def test_marked(shared):
    assert shared.client(idempotence=False).publish("marked", "k", "a")["offset"] == 1

def test_unrelated():
    pass
"""
CORRECT = """
import contextlib, multiprocessing, pytest
from nebula import NebulaClient
from nebula.errors import ClientError

def publish(bootstrap):
    with NebulaClient(bootstrap) as client:
        client.publish("t", "k", "a")

KINDS = [pytest.param(kind, marks=pytest.mark.nebula_faults(kind)) for kind in ("restart", "lose_ack")]

@pytest.mark.parametrize("_kind", KINDS)
def test_forked(nebula, _kind):
    child = multiprocessing.get_context("fork").Process(target=publish, args=[nebula.bootstrap])
    child.start()
    child.join()
    assert child.exitcode == 0

def consume_one(nebula):
    nebula.client(idempotence=False, client_id="own").publish("t", "k", "a")
    with nebula.client().consume("t", group="g", auto_commit=False) as records:
        next(records)
        with contextlib.suppress(ClientError):
            records.commit()
    nebula.wait_until_consumed("g", "t")

@pytest.mark.nebula_faults("fail_commit")
def test_last_commit(nebula):
    consume_one(nebula)

@pytest.mark.nebula_faults("lose_ack")
def test_own_input(nebula):
    consume_one(nebula)
"""
HANGS = """
import threading, pytest
import nebula.client, nebula.testing.threaded  # before the deadline counts

@pytest.mark.nebula_faults("lose_ack")
def test_hangs(nebula):
    if nebula.client(idempotence=False).publish("t", "k", "a")["offset"]:
        threading.Event().wait()
"""


def pytest(folder, *arguments, packages=ROOT):
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-s",
        "-p",
        "no:cacheprovider",
        "-p",
        "nebula.testing.pytest_plugin",
    ]
    environ = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": f"{packages}{os.pathsep}{ROOT}"}
    environ["CI"] = "true"  # pytest then prints whole messages in its summary
    result = subprocess.run(
        [*command, *arguments], cwd=folder, env=environ, capture_output=True, text=True, timeout=300
    )
    return result.stdout + result.stderr


HIDDEN = """
import contextlib, confluent_kafka, pytest
from nebula.errors import ClientError

@pytest.mark.nebula_faults("fail_publish")
@pytest.mark.parametrize("hidden", [ClientError, ()], ids=["hides", "reports"])
def test_lost(nebula, hidden):
    client = nebula.client()
    with contextlib.suppress(hidden):
        client.publish("t", None, "a")
    [record] = client.consume("t", until_end=True)

@pytest.mark.nebula_faults(False)
@pytest.mark.parametrize("idempotent", [False, True])
def test_order(nebula, idempotent):
    nebula.client().create_topic("t", 1)
    nebula.delay_response(2, "t", nth=1)
    nebula.refuse(0, "t", nth=2)
    settings = {"bootstrap.servers": nebula.bootstrap, "enable.idempotence": idempotent, "batch.num.messages": 1}
    producer = confluent_kafka.Producer(settings)
    for value in "123":
        producer.produce("t", value)
    producer.flush()
    assert "".join(record.text() for record in nebula.client().consume("t", until_end=True)) == "123"
"""
OUTCOMES = """
import asyncio, contextlib, queue, signal, threading, unittest, pytest
from nebula.errors import ClientError
from nebula.testing import Broker
from nebula.testing.faults.runs import FaultRun

pytestmark = [pytest.mark.nebula_faults("fail_publish"), pytest.mark.filterwarnings("error::pytest.PytestWarning")]

def hides(broker):
    with contextlib.suppress(ClientError):
        broker.client().publish("t", None, "a")
    return list(broker.client().consume("t", until_end=True))

def asserts(broker):
    assert hides(broker)

def unpacks(broker):
    [record] = hides(broker)

def reports(broker):
    broker.client().publish("t", None, "a")

def raises(broker):
    if not hides(broker):
        raise ValueError("not published")

each_check = pytest.mark.parametrize("check", [asserts, unpacks, reports, raises])

@each_check
def test_helper(nebula, check):
    check(nebula)

@each_check
def test_task_group(nebula, check):
    async def main():
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(asyncio.to_thread(check, nebula))
    asyncio.run(main())

@each_check
def test_thread(nebula, check):
    thread = threading.Thread(target=check, args=[nebula])
    thread.start()
    thread.join()

@each_check
def test_subtest(nebula, subtests, check):
    with subtests.test():
        check(nebula)

class TestUnittest(unittest.TestCase):
    def test_asserts(self, check=asserts):
        with Broker() as broker, self.subTest():
            check(broker)

    def test_reports(self):
        self.test_asserts(reports)

def test_next(nebula):
    hides(nebula)
    next(nebula.client().consume("t", until_end=True))

WAITS = {
    "queue": lambda: queue.Queue().get(timeout=0.01),
    "asyncio": lambda: asyncio.run(asyncio.wait_for(asyncio.sleep(60), 0.01)),
}

@pytest.mark.parametrize("wait", WAITS)
def test_waits(nebula, wait):
    if not hides(nebula):
        WAITS[wait]()

@pytest.mark.nebula_faults("pause", max_pause=0.5)
def test_stalled(nebula):
    nebula.client().publish("t", None, "a")
    if FaultRun.current.stalls_s == 0.5:
        raise TimeoutError

class GaveUp(Exception):
    pass

@pytest.mark.parametrize("how", ["raises", "opens", "retries"])
def test_checks(nebula, tmp_path, how):
    if hides(nebula):
        return
    if how == "opens":
        (tmp_path / "a").read_text()
    if how == "retries":
        raise GaveUp from AssertionError()
    raise RuntimeError("no record")

@pytest.mark.parametrize("how", ["cause", "context"])
def test_translates(nebula, how):
    try:
        reports(nebula)
    except ClientError as error:
        if how == "cause":
            raise ValueError("not published") from error
        raise RuntimeError("not published")

def test_caught_deadline(nebula):
    if not hides(nebula):
        with contextlib.suppress(BaseException):
            signal.raise_signal(signal.SIGALRM)

@pytest.mark.parametrize("end", [pytest.skip, pytest.xfail], ids=["skip", "xfail"])
def test_unfinished(nebula, end):
    if not hides(nebula):
        end("no broker")

@pytest.mark.xfail
def test_expected_failure(nebula):
    asserts(nebula)
"""
UNREACHED = """
import pytest
from nebula.testing import Broker, ProcessCluster

@pytest.fixture(scope="module")
def broker():
    with Broker() as broker:
        yield broker

@pytest.fixture(scope="module")
def published(broker):
    return broker.client().publish("t", None, "a")

def test_result(published):
    assert published["offset"] == 0

def test_cluster():
    with ProcessCluster(1, forked=True) as cluster:
        cluster.client().publish("t", None, "a")

@pytest.mark.nebula_faults("lose_ack")
def test_reached(broker):
    broker.client().publish("u", None, "a")
"""


class PytestTests(SynchronousTestCase):
    def folder_with(self, text):
        folder = Path(self.mktemp())
        folder.mkdir()
        (folder / "pytest.ini").touch()
        (folder / "test_orders.py").write_text(text)
        return folder

    def test_shared_brokers(self):
        """If this failed, a test's own broker would get no faults, or the records of one run would fail the next."""
        folder = self.folder_with(SHARED)
        printed = pytest(folder, "--nebula-faults=1")
        self.assertIn("3 failed, 3 passed", printed)
        self.assertEqual(printed.count("""@pytest.mark.nebula_replay('lose_ack("""), 3, printed)
        self.assertNotIn("flaky", printed)
        printed = pytest(folder, "--nebula-faults=1", "-k", "unrelated")
        self.assertIn("0 faults injected", printed)
        self.assertNotIn("the run fails", printed)

    def test_correct_applications(self):
        """If this failed, a fork, a failed last commit or the test's own producer would raise a false alarm."""
        printed = pytest(self.folder_with(CORRECT), "--nebula-faults=1")
        self.assertIn("4 faults injected in 4 runs of 4 tests", printed)
        self.assertIn("4 passed", printed)
        self.assertIn("no fault for client own at", printed)

    def test_lost_and_reordered_records(self):
        """If this failed, a lost record would pass as a reported error, or no request could overtake a refused one."""
        printed = pytest(self.folder_with(HIDDEN), "--nebula-faults=1")
        for expected in ("FAILED test_orders.py::test_lost[hides]", "'132' == '123'", "2 failed, 2 passed"):
            self.assertIn(expected, printed)

    def test_outcomes(self):
        """If this failed, where a test makes its check would decide whether a lost record or a reported error fails
        it."""
        folder = self.folder_with(OUTCOMES)
        self.assertIn("reported it (1x): TimeoutError", pytest(folder, "--nebula-faults=4", "-k", "stalled"))
        printed = pytest(folder, "--nebula-faults=1", "-k", "not stalled")
        contexts = "helper", "task_group", "thread", "subtest"
        wrong = [f"test_{context}[{check}]" for context in contexts for check in ("asserts", "unpacks")]
        wrong += ["TestUnittest::test_asserts", "test_next", "test_waits[queue]", "test_waits[asyncio]"]
        wrong += ["test_checks[raises]", "test_checks[opens]", "test_checks[retries]", "test_caught_deadline"]
        self.assertEqual(re.findall(r"^\w*(?:FAILED|ERROR).* test_orders.py::(\S+)", printed, re.M), wrong)
        self.assertEqual(printed.count("Repeat it:"), len(wrong), printed)
        for expected in (
            "test_unfinished[skip]: not counted, because the test was skipped or xfailed (1x): ",
            "test_unfinished[xfail]: not counted, because",
            "test_unfinished[skip]: no fault for client nebula-client at Produce of topic t",
            "test_expected_failure: no fault, because it was skipped or is expected to fail",
            "27 faults injected in 27 runs of 30 tests",
        ):
            self.assertIn(expected, printed)

    def test_unreached(self):
        """If this failed, a test whose application gets no fault would pass, and the summary would not name it."""
        printed = pytest(self.folder_with(UNREACHED), "--nebula-faults=1")
        self.assertEqual(
            re.findall(r"::(test_\w+): no fault for (?!client)(.*)", printed),
            [
                ("test_result", "the requests of the fixture published, because its scope is module"),
                ("test_cluster", "a ProcessCluster; use Broker(nodes=1)"),
            ],
        )
        self.assertIn("3 passed", printed)

    def test_hang(self):
        """If this failed, CI would wait indefinitely exactly when a bug is found,
        or pytest-timeout would end the process."""
        options = "-p", "pytest_timeout", "--timeout=1", "--timeout-method=thread", "--nebula-timeout=8"
        printed = pytest(self.folder_with(HANGS), "--nebula-faults=1", *options)
        self.assertIn("keeps the test from ending within 8 s", printed)
        self.assertIn("""--nebula-timeout=8 --nebula-replay 'lose_ack("t", nth=1)'""", printed)

    def test_oldest_pytest(self):
        """If this failed, installing Nebula would stop the tests of projects with an old pytest."""
        folder = self.folder_with(SUITE)
        packages = (folder / "packages").resolve()
        run([sys.executable, "-m", "pip", "install", "-q", f"--target={packages}", *OLDEST], seconds=300)
        self.assertIn("pytest 7.3.2", pytest(folder, "--version", packages=packages))
        self.assertIn("1 passed", pytest(folder, "test_orders.py::test_duplicates", packages=packages))
        printed = pytest(
            folder, "test_orders.py", "--nebula-faults=1", "-k", "duplicates or idempotent", packages=packages
        )
        self.assertIn("Repeat it:", printed)
        self.assertIn("1 failed, 1 passed", printed)

    def test_search_and_replay(self):
        """If this failed, the flag would miss a bug, blame the wrong faults, or hide that it has tested nothing."""
        folder = self.folder_with(SUITE)
        printed = pytest(folder, "--nebula-faults=2")
        for expected in (
            "the 1st Produce of any topic succeeds, but its response is lost",
            "were stored again, at offset 1\nRepeat it:",
            'begin the test with:\n    nebula.lose_ack("*", nth=1)\n__',
            'lose_ack("odrers", nth=1): the broker received 0 Produce requests for topic odrers',
            "test_orders.py::test_without_requests: no fault applied",
            "failed twice without faults",
            "shared fixture set up 1 time, and ended",
            "3 failed, 2 passed",
        ):
            self.assertIn(expected, printed)
        command = printed.partition("Repeat it:\n")[2].splitlines()[0]
        self.assertIn("assert 2 == 1", pytest(folder, *shlex.split(command)[1:]))
