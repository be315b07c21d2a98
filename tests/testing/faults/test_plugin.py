"""The outcomes and the exit status of pytest with Nebula's plugin, in this process and with a scripted broker."""

import os
import signal
import sys
import time
from contextlib import nullcontext, redirect_stderr, redirect_stdout
from importlib import import_module
from io import StringIO
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest
from pytest import ExitCode
from twisted.trial.unittest import SynchronousTestCase

from nebula import testing
from nebula.testing.faults import deadline, pytest_runs, runs
from nebula.testing.faults.injector import PendingFault
from nebula.testing.faults.kinds import FaultEvent, FaultTarget
from nebula.testing.faults.runs import FaultRun
from nebula.testing.faults.traffic import SeenRequest

TIER = "quick"

SAMPLES = Path(__file__).absolute().with_name("plugin_samples.py")
UNUSED_PLUGINS = (
    "cacheprovider", "capture", "debugging", "doctest", "faulthandler", "junitxml", "legacypath", "logging", "pastebin",
    "setuponly", "setupplan", "threadexception", "tmpdir", "unittest", "unraisableexception", "warnings",
)  # fmt: skip
"""They cost time, or change the state of the process."""


class ScriptedBroker:
    """A `DrivenBroker` without nodes. A publish fails if a fault is pending."""

    def __init__(self):
        self.pending, self.injected, self.topics, self.run, self.has_missed_fault = [], [], set(), FaultRun(), False

    def start(self):
        runs.RUNNING_BROKERS.append(self)
        if FaultRun.current:
            FaultRun.current.attach(self)
        return self

    def stop(self):
        runs.RUNNING_BROKERS.remove(self)

    def publish(self):
        traffic, target = self.run.traffic, FaultTarget("topic", "t")
        traffic._written_early["t"] = False
        traffic.requests.append(SeenRequest("Produce", target, "app", frozenset("t"), in_setup=traffic.in_setup))
        faults, self.pending = self.pending, []
        self.injected += [FaultEvent(fault.fault, "Produce", 1, time.monotonic(), "app") for fault in faults]
        return not faults

    def check_faults(self):
        assert not self.has_missed_fault

    def client(self, **_settings):
        return nullcontext(SimpleNamespace(delete_topic=self.topics.remove))

    def _begin_run(self, run):
        self.run, self.pending = run, [PendingFault(fault, by_plugin=True) for fault in (*run.required, *run.drawn)]
        return self

    def _end_run(self):
        return self.injected

    def _topics_and_groups(self):
        return set(self.topics), set()


class Outcomes:
    """A plugin that keeps the outcome of each test."""

    def __init__(self):
        self.by_name = {}

    def pytest_itemcollected(self, item):
        item.repr_failure = lambda raised: raised.exconly()  # formatting tracebacks would take most of the time

    def pytest_runtest_logreport(self, report):
        name = report.nodeid.rpartition("::")[2]
        if report.outcome != "rerun" and self.by_name.get(name, "passed") == "passed":
            self.by_name[name] = report.outcome


class RerunsAndTimeout:
    """Stands for pytest-rerunfailures with one rerun, and for pytest-timeout with 40 s."""

    __name__ = "rerunfailures"

    def pytest_configure(self, config):
        config.option.reruns = 1

    def pytest_itemcollected(self, item):
        assert item.ihook.pytest_timeout_set_timer(item=item, settings=SimpleNamespace(timeout=40)) == [True]


class PluginTests(SynchronousTestCase):
    def setUp(self):
        self.enterContext(patch.dict(os.environ, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", NEBULA_TEST_BROKERS=""))
        self.addCleanup(signal.setitimer, signal.ITIMER_REAL, *signal.getitimer(signal.ITIMER_REAL))
        os.environ.pop("PYTEST_XDIST_WORKER", None)
        self.patch(sys, "meta_path", sys.meta_path.copy())
        self.patch(sys, "path", sys.path.copy())
        self.enterContext(patch.object(testing, "Broker", ScriptedBroker))
        self.patch(runs, "RUNNING_BROKERS", [])
        self.patch(pytest_runs, "limit_exit", Mock())
        self.plugin = import_module("nebula.testing.pytest_plugin")

    def run_samples(self, prefix, status, *options, plugins=()):
        """Check the exit status, and the outcome that each sample has in its name. Return the output."""
        arguments = [str(SAMPLES), f"-opython_functions={prefix}_", f"--confcutdir={SAMPLES.parent}", "-c", os.devnull]
        arguments += [f"--rootdir={SAMPLES.parent}", "--assert=plain", "--tb=native", "--color=no", "-q"]
        arguments += [f"-pno:{name}" for name in UNUSED_PLUGINS]
        outcomes, output = Outcomes(), StringIO()
        with redirect_stdout(output), redirect_stderr(output):
            result = pytest.main([*arguments, *options], [self.plugin, outcomes, *plugins])
        self.assertEqual(result, status, output.getvalue())
        self.assertEqual(outcomes.by_name, {name: name.split("_")[1] for name in outcomes.by_name})
        self.assertEqual((runs.RUNNING_BROKERS, FaultRun.current), ([], None))
        return output.getvalue()

    def test_a_search_fails_wrong_results_only(self):
        """If this failed, a lost record would pass as a reported error, or a correct application would fail."""
        printed = self.run_samples("search", ExitCode.TESTS_FAILED, "--nebula-faults=1", "--nebula-timeout=77")
        for expected in (
            "11 failed, 9 passed, 1 skipped",
            "17 faults injected in 17 runs of 20 tests",
            "Run 1 of 1 with faults failed (seed 0)",
            'begin the test with:\n    nebula.fail_publish("t", nth=1)',
            """deadline --nebula-timeout=77 --nebula-replay 'fail_publish("t", nth=1)'""",
            "skipped_with_faults: not counted",
            "skipped_always: no fault, because it was skipped",
        ):
            self.assertIn(expected, printed)
        pytest_runs.limit_exit.assert_called_once_with(ExitCode.TESTS_FAILED)

    def test_a_session_without_faults_fails(self):
        """If this failed, CI would pass although no fault was tested, or fail although some were."""
        self.assertIn("2 faults injected in 2 runs", self.run_samples("correct", ExitCode.OK, "--nebula-faults=2"))
        printed = self.run_samples("idle", ExitCode.TESTS_FAILED, "--nebula-faults=1")
        self.assertRegex(printed, "(?s)no fault applied to its requests.*none applied to a passing test")
        self.assertIn("0 faults injected in 0 runs", self.run_samples("unrelated", ExitCode.OK, "--nebula-faults=1"))
        self.run_samples("missing", ExitCode.NO_TESTS_COLLECTED, "--nebula-faults=1")
        self.run_samples("idle", ExitCode.OK, "--nebula-faults=1", "--collect-only")
        pytest_runs.limit_exit.assert_not_called()

    def test_reruns_and_timeouts_of_other_plugins(self):
        """If this failed, a test would lose its reruns or its time limit, or be repeated although it has no broker."""
        printed = self.run_samples("plugins", ExitCode.OK, "--nebula-faults=1", plugins=[RerunsAndTimeout()])
        self.assertIn("1 faults injected in 1 runs of 1 tests", printed)

    def test_replay(self):
        """If this failed, a replay would pass without its fault."""
        option = '--nebula-replay=fail_publish("t")'
        self.assertNotIn("runs of", self.run_samples("correct", ExitCode.OK, option, "--nebula-faults=2"))
        self.assertIn("the 1st Produce of topic t fails", self.run_samples("replay", ExitCode.TESTS_FAILED, option))
        self.assertIn("no test has used", self.run_samples("unrelated", ExitCode.TESTS_FAILED, option))

    def test_faults_that_a_test_asks_for_must_happen(self):
        """If this failed, a test with a call or a marker would pass without its fault."""
        printed = self.run_samples("plain", ExitCode.TESTS_FAILED, "--nebula-seed=1")
        self.assertIn("3 failed, 2 passed, 2 errors", printed)
        self.assertIn("--nebula-seed has no effect", printed)

    def test_a_fixture_of_a_wider_scope(self):
        """If this failed, one run's topics would fail the next, or an error in the last teardown would be lost."""
        printed = self.run_samples("shared", ExitCode.TESTS_FAILED, "--nebula-faults=2")
        for expected in ("1 passed, 1 error", "2 faults injected in 2 runs", "requests of the fixture shared_broker"):
            self.assertIn(expected, printed)

    def test_an_external_broker_is_emptied_only_without_xdist(self):
        """If this failed, a test would delete the topics of one that runs beside it."""
        self.enterContext(patch.object(testing, "ExternalBroker", return_value=nullcontext("external")))
        os.environ.update(NEBULA_TEST_BROKERS="address", NEBULA_TEST_REGISTRY="url")
        for is_alone in (True, False):
            self.run_samples("external", ExitCode.TESTS_FAILED)
            testing.ExternalBroker.assert_called_with("address", "url", clean_up=is_alone)
            os.environ["PYTEST_XDIST_WORKER"] = "gw0"

    def test_usage_errors(self):
        """If this failed, a wrong option would be ignored, and the tests would pass without faults."""
        self.assertIn("'topic' is no option", self.run_samples("misspelled", ExitCode.USAGE_ERROR, "--nebula-faults=1"))
        defaults = {"nebula_faults": 0, "nebula_replay": "", "nebula_timeout": 0}
        for name, value, brokers in (
            ("faults", -1, ""),
            ("timeout", -1, ""),
            ("timeout", 86_401, ""),
            ("replay", "stop()", ""),
            ("faults", 1, "address"),
        ):
            os.environ["NEBULA_TEST_BROKERS"] = brokers
            config = Mock(getoption=(defaults | {f"nebula_{name}": value}).get)
            config.pluginmanager.has_plugin.return_value = False
            self.assertRaises(pytest.UsageError, self.plugin.pytest_configure, config)


class ForcedExitTests(SynchronousTestCase):
    def setUp(self):
        for module in ("os", "threading", "time", "faulthandler"):
            self.patch(deadline, module, Mock())

    def test_a_run_that_cannot_be_interrupted(self):
        """If this failed, a hung run would exit with status 0, or a finished or debugged one would end pytest."""
        timer, is_debugged = deadline.threading.Timer, Mock(side_effect=[True, False])
        with redirect_stderr(StringIO()), deadline.run_deadline(FaultRun(timeout_s=5), "test", int, is_debugged):
            seconds, expire = timer.call_args.args
            expire()
            deadline.os._exit.assert_not_called()
            expire()
        deadline.os._exit.assert_called_once_with(ExitCode.TESTS_FAILED)
        self.assertEqual(seconds, 5 + deadline.GRACE_S)
        self.assertEqual([call[0] for call in timer.return_value.method_calls], ["start", "cancel"])

    def test_a_late_exit_keeps_the_status(self):
        """If this failed, a thread that a failed run has left would turn the failure into a success."""
        deadline.limit_exit(ExitCode.TESTS_FAILED)
        deadline.threading.Thread.call_args.kwargs["target"]()
        self.assertEqual(deadline.os._exit.call_args.args, (ExitCode.TESTS_FAILED,))
