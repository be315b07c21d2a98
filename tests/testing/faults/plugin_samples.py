"""Tests that `test_plugin.py` runs with pytest. The fixture `nebula` is its `ScriptedBroker`.

Each name begins with the session that selects it, and the outcome that is expected there.
"""

import signal

import pytest

from nebula.errors import ClientError
from nebula.testing.faults.runs import FaultRun

pytestmark = pytest.mark.nebula_faults("fail_publish")


def throw(error, cause=None):
    raise error from cause


@pytest.mark.parametrize(
    "check",
    [
        lambda: throw(AssertionError()),
        lambda: throw(TimeoutError()),
        lambda: throw(ClientError(), AssertionError()),
        lambda: throw(RuntimeError(), KeyError()),
        lambda: throw(ExceptionGroup("", [ClientError(), KeyError()])),
        lambda: throw(pytest.PytestWarning()),
        lambda: int(""),
    ],
)
def search_failed_wrong_result(nebula, check):
    if not nebula.publish():
        check()


@pytest.mark.parametrize(
    "error", [ClientError(), BufferError(), ExceptionGroup("", [ClientError()]), RuntimeError(), pytest.PytestWarning()]
)
def search_passed_reported(nebula, error):
    if not nebula.publish():
        raise error from (ClientError() if isinstance(error, RuntimeError | Warning) else None)


def search_passed_raised_by_the_application(nebula):
    if not nebula.publish():
        throw(RuntimeError())


def search_failed_raised_by_the_test(nebula):
    if not nebula.publish():
        raise RuntimeError


def search_failed_subtest(nebula, subtests):
    with subtests.test():
        assert nebula.publish()


def search_failed_caught_deadline(nebula):
    if not nebula.publish() and signal.getitimer(signal.ITIMER_REAL)[0]:
        with pytest.raises(pytest.fail.Exception):
            signal.raise_signal(signal.SIGALRM)


def search_failed_first_run(nebula):
    nebula.publish()
    assert FaultRun.current.is_repetition


def search_passed_skipped_with_faults(nebula):
    if not nebula.publish():
        pytest.skip()


def search_skipped_always(nebula):
    pytest.skip()


@pytest.mark.nebula_faults(False)
def search_passed_exempt(nebula):
    assert nebula.publish()


class TestInstances:
    def search_passed_new_instance(self, nebula, request):
        assert not vars(self)
        assert not request.node.user_properties
        self.is_published = nebula.publish()
        request.node.user_properties.append(("published", True))


@pytest.fixture(scope="module")
def shared_broker():
    from nebula.testing import Broker

    broker = Broker().start()
    assert broker.publish()
    yield broker
    broker.stop()
    raise RuntimeError


def shared_failed_teardown(shared_broker):
    shared_broker.publish()
    assert not shared_broker.topics
    shared_broker.topics.add("of this run")


@pytest.mark.nebula_faults("fail_publish", clients="app", exclude=["pause"], max_pause=1)
def correct_passed_always(nebula):
    nebula.publish()


def plugins_passed_at_the_second_attempt(nebula):
    nebula.publish()
    assert FaultRun.current.is_repetition
    assert FaultRun.current.timeout_s == 40


def plugins_passed_once_without_broker():
    assert not FaultRun.current.is_repetition


def idle_passed_without_requests(nebula):
    pass


def unrelated_passed_without_broker():
    pass


def replay_failed_with_the_fault(nebula):
    assert nebula.publish()


def replay_failed_without_the_fault(nebula):
    pass


def plain_failed_missed_fault(nebula):
    nebula.has_missed_fault = True


def plain_failed_missed_fault_in_teardown(nebula, request):
    request.addfinalizer(lambda: setattr(nebula, "has_missed_fault", True))


@pytest.mark.nebula_replay('fail_publish("t")')
class TestMarked:
    def plain_passed_with_the_fault(self, nebula):
        assert not nebula.publish()

    def plain_failed_without_the_fault(self, nebula):
        pass

    def plain_failed_without_broker(self):
        pass

    def external_failed_marker(self):
        pass


@pytest.mark.nebula_replay("")
def plain_failed_empty_marker(nebula):
    pass


def external_passed_fixture(nebula):
    assert nebula == "external"


@pytest.mark.nebula_faults(topic="t")
def misspelled_option():
    pass
