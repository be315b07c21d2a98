"""`pytest --nebula-faults` and `--nebula-replay`.
All runs of a test happen in one process, and are reported as one test."""

import asyncio
import dis
import os
import queue
import shlex
import subprocess
import sys
from collections import Counter
from collections.abc import Generator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, fields
from typing import Any, cast

import pytest
from _pytest.runner import runtestprotocol

from nebula.testing.faults.deadline import limit_exit, run_deadline
from nebula.testing.faults.kinds import RequestFault
from nebula.testing.faults.runs import FIRST_TIMEOUT_S, FaultRun, FaultSearch, calls_of
from nebula.testing.faults.search import PIPELINE_STALL_S, FaultSelection, parse_faults
from nebula.testing.processes import ClusterFailed

MARKER, REPLAY_MARKER = "nebula_faults", "nebula_replay"
NO_MORE_ITEMS = StopIteration, StopAsyncIteration
WRONG_RESULTS = AssertionError, AttributeError, LookupError, NameError, TypeError, pytest.fail.Exception, *NO_MORE_ITEMS
"""The exceptions that are never an application's way to report an error of the broker."""
EXPIRED_WAITS = TimeoutError, queue.Empty, asyncio.QueueEmpty, subprocess.TimeoutExpired, ClusterFailed
"""The exceptions of waits. They are wrong results unless the broker stalls: a failed publish is reported at once, so
the wait was for its record."""
CLIENT_ERRORS = BufferError, ConnectionError
"""The built-in exceptions that report a client's error: librdkafka's queue is full, or a connection is lost."""
RECOVERY_S = 10.0
"""The time that a run has at least for the recovery from its faults, however short pytest-timeout's limit is."""


@dataclass(eq=False)
class PytestRun(FaultRun):
    """A run with its setup and teardown."""

    reports: list[pytest.TestReport] = field(default_factory=list)
    is_repetition: bool = False
    subtest_failure: Any = None
    """The `longrepr` of the first subtest that has failed."""
    has_wrong_result: bool = False
    has_broker: bool = False


class SubtestReports:
    """Keeps the subtests of repeated runs out of pytest's results.
    pytest counts them at once, before a failure has been confirmed."""

    def __init__(self, runs: FaultRuns) -> None:
        self._runs = runs
        self._calling: PytestRun | None = None
        """The run whose test function is running. Only subtests are reported meanwhile."""

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_call(self) -> Generator[None, object]:
        self._calling = self._runs.current
        yield
        self._calling = None

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self) -> Generator[None, Any]:
        outcome = yield
        if (run := self._calling) is not None:
            report = outcome.get_result()
            if report.failed and run.subtest_failure is None:
                run.subtest_failure = report.longrepr
            if run.is_repetition:
                vars(report).update(outcome="rerun", nebula_is_hidden=True)  # other plugins know this outcome

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self, report: pytest.TestReport) -> tuple[str, str, str] | None:
        return ("", "", "") if hasattr(report, "nebula_is_hidden") else None


class FaultRuns:
    """The plugin that is registered if one of the two options is given, or a test has the marker `nebula_replay`."""

    def __init__(self, config: pytest.Config) -> None:
        try:
            self._replayed = parse_faults(config.getoption("nebula_replay"))
        except ValueError as error:
            raise pytest.UsageError(f"--nebula-replay: {error}") from None
        self._count: int = 0 if self._replayed else config.getoption("nebula_faults")  # it may be in `addopts`
        self._timeout_s: float = config.getoption("nebula_timeout")
        self._limits_s: dict[str, float] = {}
        """The limits of pytest-timeout, by node ID."""
        self.current: PytestRun | None = None
        """The run in progress."""
        self._previous: PytestRun | None = None
        self._has_failed_runs = self._has_entered_pdb = False
        self._totals = Counter[str]()
        self._notes: list[str] = []
        config.pluginmanager.register(SubtestReports(self))

    def _controls(self, item: pytest.Item) -> bool:
        return bool(self._replayed or item.get_closest_marker(REPLAY_MARKER) or (self._count and _selection(item)))

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        for item in items:
            _selection(item)

    @pytest.hookimpl(tryfirst=True, optionalhook=True)
    def pytest_timeout_set_timer(self, item: pytest.Item, settings: Any) -> bool | None:
        """Take over the limit of pytest-timeout, whose one timer would cover all runs."""
        self._limits_s[item.nodeid] = settings.timeout
        return self._controls(item) or None

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        if not self._controls(item):
            return None
        self._previous = None
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        run = self._run_once(item, (), self._timeout_s or self._limits_s.get(item.nodeid, FIRST_TIMEOUT_S))
        summary: dict[str, Any] = {"tests": int(run.has_broker), "notes": []}
        unreached = [f"no fault for {each}" for each in dict.fromkeys(run.unreached) if self._count]
        for _rerun in range(_reruns(item)):
            if run.failure and not run.has_broker:
                return None  # pytest-rerunfailures takes over
            run = self._run_once(item, (), run.timeout_s) if run.failure else run
        if self._count and not run.failure and run.has_broker and (selection := _selection(item)):
            if run.is_skipped:
                summary["notes"] = ["no fault, because it was skipped or is expected to fail"]
            else:
                run = self._search(item, run, selection, summary)
        elif run.failure and run.injected:
            _add_section(run, run.timeline())
        summary["notes"] += unreached
        vars(run.reports[0])["nebula_faults"] = summary
        # The runs have kept the fixtures of wider scopes.
        with self._deadline(item, FaultRun(timeout_s=run.timeout_s)):
            finished = pytest.CallInfo.from_call(lambda: item.session._setupstate.teardown_exact(nextitem), "teardown")
        if finished.excinfo is not None:
            run.reports[-1] = pytest.TestReport.from_item_and_call(item, finished)
        for report in run.reports:
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    def pytest_enter_pdb(self) -> None:
        self._has_entered_pdb = True

    def _deadline(self, item: pytest.Item, run: FaultRun) -> AbstractContextManager[None]:
        capture: Any = item.config.pluginmanager.get_plugin("capturemanager")
        return run_deadline(
            run,
            item.nodeid,
            show_output=lambda: capture and capture.suspend_global_capture(),
            is_debugged=lambda: self._has_entered_pdb or "pydevd" in sys.modules,
        )

    def _run_once(self, item: pytest.Item, faults: Sequence[RequestFault], timeout_s: float) -> PytestRun:
        if self._previous is not None:
            self._previous.clean_up()
            if isinstance(item, pytest.Function) and item.cls is not None:
                vars(item).pop("_instance", None)  # each run of a method gets a new instance of its class
                item._obj = None
        run = PytestRun(faults, self._replayed, timeout_s, is_repetition=self._previous is not None)
        self.current = self._previous = run
        properties = list(item.user_properties)
        item._report_sections.clear()
        try:
            with self._deadline(item, run):
                run.reports = runtestprotocol(item, log=False, nextitem=cast(pytest.Item, item.parent))
        finally:
            self.current, item.user_properties = None, properties
            run.end()
        for report in run.reports:
            if report.when == "call" and run.subtest_failure and not report.failed:
                report.outcome, report.longrepr = "failed", run.subtest_failure
            run.is_skipped |= report.skipped or hasattr(report, "wasxfail")
            if report.failed and not run.failure:
                crash = getattr(report.longrepr, "reprcrash", None)
                run.failure = str(crash.message if crash else report.longrepr).strip().partition("\n")[0] or "failed"
        self._has_failed_runs |= bool(run.failure)
        return run

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        if (run := self.current) is not None:
            run.required = [*run.required, *_marked_faults(item)]
            run.traffic.in_setup = True
            run.begin()

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef: Any) -> Generator[None, object]:
        """Keep faults from a fixture of a wider scope, whose requests later runs do not repeat."""
        if (run := FaultRun.current) is None or fixturedef.scope == "function":
            yield
            return
        without_faults = FaultRun(unreached=run.unreached)
        run.end()
        without_faults.begin()
        yield
        without_faults.end()
        run.begin()
        if without_faults.traffic.requests:
            name, scope = fixturedef.argname, fixturedef.scope
            run.unreached.append(f"the requests of the fixture {name}, because its scope is {scope}")

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_call(self, item: pytest.Item) -> None:
        """Fail a test that has caught the interruption at its deadline, or has passed without its required faults."""
        __tracebackhide__ = True
        if (run := self.current) is not None:
            if run.has_hung:
                pytest.fail(run.timeout_text, pytrace=False)
            is_marked = item.get_closest_marker(REPLAY_MARKER) is not None
            if is_marked and not run.injectors:
                pytest.fail(f"the marker {REPLAY_MARKER} has injected no fault: the test has no broker", pytrace=False)
            if is_marked or _has_broker(item, run):
                run.check_required()

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, object]:
        yield  # first, because this puts the errors of unittest into `call`
        if (run := self.current) is not None:
            run.traffic.in_setup = False
            run.has_broker |= _has_broker(item, run)
            if call.excinfo is not None and call.when != "teardown":
                run.has_wrong_result |= _is_wrong_result(item, run, call.excinfo.value)
                run.is_reported_error = not run.has_wrong_result

    def _search(
        self, item: pytest.Item, plain: PytestRun, selection: FaultSelection, summary: dict[str, Any]
    ) -> PytestRun:
        """Return the run to report: the smallest that fails, or else the one without faults."""
        limit_s = max(self._limits_s.get(item.nodeid, FIRST_TIMEOUT_S), round(plain.seconds + RECOVERY_S))

        def run_test(faults: Sequence[RequestFault]) -> PytestRun:
            return self._run_once(item, faults, self._timeout_s or min(limit_s, search.timeout_s))

        search = FaultSearch(run_test, self._count, item.config.getoption("nebula_seed"), selection)
        failed = cast(PytestRun | None, search.find_failure(item.nodeid, plain))
        if failed is not None:
            _add_section(failed, [*search.explain(failed), *(_advice(item, failed) if failed.drawn else ())])
        elif not search.faults:
            search.notes.insert(0, "no fault applied to its requests")
        summary.update(runs=search.runs, faults=search.faults, notes=search.notes)
        return failed or plain

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        summary = dict(getattr(report, "nebula_faults", {}))
        self._notes += [f"nebula: {report.nodeid}: {note}" for note in summary.pop("notes", ())]
        self._totals.update(summary)

    def _has_injected_nothing(self, config: pytest.Config) -> bool:
        if config.getoption("collectonly") or hasattr(config, "workerinput"):
            return False
        if self._replayed:
            return not self._totals["tests"]
        # The option may be in `addopts`, so a selection of tests without a broker passes.
        return bool(self._count and self._totals["tests"]) and not self._totals["faults"]

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._has_injected_nothing(session.config) and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED
        if self._has_failed_runs:
            limit_exit(session.exitstatus)

    def pytest_terminal_summary(self, terminalreporter: Any, exitstatus: int, config: pytest.Config) -> None:
        for note in self._notes:
            terminalreporter.write_line(note, yellow="flaky" in note)
        if self._count:
            text = "nebula: {faults} faults injected in {runs} runs of {tests} tests"
            terminalreporter.write_line(text.format_map(self._totals))
        if self._has_injected_nothing(config) and exitstatus != pytest.ExitCode.INTERRUPTED:
            why = "none applied to a passing test" if self._totals["tests"] else "no test has used a test broker"
            terminalreporter.write_line(f"nebula: the run fails, because no fault was injected: {why}", red=True)


def _is_wrong_result(item: pytest.Item, run: FaultRun, error: BaseException, *outer: BaseException) -> bool:
    """Whether a check of the test has raised an exception. `outer` are those that it has caused.

    A built-in type such as RuntimeError is ambiguous, so its cause decides. Without a cause, it is a wrong result
    if the test function raises it, or Python itself, as for `[record] = records`.
    """
    if isinstance(error, BaseExceptionGroup):
        return any(_is_wrong_result(item, run, each, error, *outer) for each in error.exceptions)
    if isinstance(error, pytest.PytestWarning):  # the exception of a thread, if warnings are errors
        return error.__cause__ is None or _is_wrong_result(item, run, error.__cause__, error, *outer)
    if isinstance(error, EXPIRED_WAITS):
        return all(fault.seconds <= PIPELINE_STALL_S for fault in run.drawn)
    if isinstance(error, WRONG_RESULTS) or isinstance(error.__cause__, AssertionError):
        return True
    is_built_in = isinstance(error, ArithmeticError | ValueError) or type(error).__module__ == "builtins"
    if not is_built_in or not isinstance(error, Exception) or isinstance(error, CLIENT_ERRORS):
        return False
    if (last := error.__traceback__) is None:
        return False
    while last.tb_next:
        last = last.tb_next
    code = last.tb_frame.f_code
    if not code.co_code.startswith(bytes([dis.opmap["RAISE_VARARGS"]]), last.tb_lasti):
        return True
    is_in_test = code.co_name == getattr(item, "originalname", item.name)
    cause = error.__cause__ or (error.__context__ if is_in_test else None)
    return is_in_test if cause is None or cause in outer else _is_wrong_result(item, run, cause, error, *outer)


def _has_broker(item: pytest.Item, run: FaultRun) -> bool:
    """Whether a test has used a broker. A shared one also runs during the tests that do not."""
    return bool(run.traffic.requests or (run.injectors and "nebula" in getattr(item, "fixturenames", ())))


def _reruns(item: pytest.Item) -> int:
    """How often pytest-rerunfailures would repeat a test that fails."""
    if not item.config.pluginmanager.has_plugin("rerunfailures"):
        return 0
    if marker := item.get_closest_marker("flaky"):
        return int(marker.kwargs.get("reruns", marker.args[0] if marker.args else 1))
    return int(item.config.getoption("reruns") or item.config.getini("reruns") or 0)


def _advice(item: pytest.Item, run: FaultRun) -> list[str]:
    """How to repeat a failure."""
    path = os.path.relpath(item.path, item.config.invocation_params.dir)
    classes = [node.name for node in item.listchain() if isinstance(node, pytest.Class)]
    test = "::".join([path, *classes, item.name])  # xdist can append a group to the node ID
    timeout = [f"--nebula-timeout={run.timeout_s:g}"] if run.has_hung else []
    command = ["pytest", test, *timeout, "--nebula-replay", calls_of(run.drawn)]
    scopes = {fault.target.scope for fault in run.drawn}
    in_setup = any(seen.in_setup and seen.target.scope in scopes for seen in run.traffic.requests)
    if in_setup or "nebula" not in getattr(item, "fixturenames", ()):
        # Calls in the test would not count the requests of its fixtures.
        how, lines = "mark", [f"@pytest.mark.nebula_replay({command[-1]!r})"]
    else:
        how, lines = "begin", [f"nebula.{fault.call()}" for fault in run.drawn]
    permanent = [f"To make it a permanent test, {how} the test with:", *(f"    {line}" for line in lines)]
    return ["Repeat it:", f"    {shlex.join(command)}", *permanent]


def _add_section(run: PytestRun, lines: list[str]) -> None:
    """Print lines below the traceback of a failed run, also if captured output is hidden."""
    report, text = next(report for report in run.reports if report.failed), "\n".join(lines)
    if add_section := getattr(report.longrepr, "addsection", None):
        add_section("Nebula faults", text)
    else:
        report.longrepr = f"{report.longrepr}\n\n{text}"


def _marked_faults(item: pytest.Item) -> list[RequestFault]:
    faults = []
    for marker in item.iter_markers(REPLAY_MARKER):
        try:
            if marker.kwargs or len(marker.args) != 1 or not isinstance(marker.args[0], str):
                raise ValueError("pass one string, as for --nebula-replay")
            if not (parsed := parse_faults(marker.args[0])):
                raise ValueError("name at least one fault")
        except ValueError as error:
            raise pytest.fail.Exception(f"the marker {REPLAY_MARKER}: {error}", pytrace=False) from None
        faults += parsed
    return faults


def _selection(item: pytest.Item) -> FaultSelection | None:
    """The faults that a test's marker allows, or None if it allows none."""
    marker = item.get_closest_marker(MARKER) or pytest.mark.nebula_faults.mark
    if marker.args == (False,):
        return None
    known = [each.name for each in fields(FaultSelection)][1:]
    options = {name: [value] if isinstance(value, str) else value for name, value in marker.kwargs.items()}
    try:
        for name, value in options.items():
            if name not in known:
                raise ValueError(f"{name!r} is no option; the options are {', '.join(known)}")
            if name != "max_pause" and not all(isinstance(each, str) for each in value):
                raise ValueError(f"{name} takes names, not {value!r}")
        return FaultSelection(marker.args, **cast(dict[str, Any], options))
    except (ValueError, TypeError) as error:
        raise pytest.UsageError(f"{item.nodeid}: the marker {MARKER}: {error}") from None
