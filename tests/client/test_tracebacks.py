"""The tracebacks of dead letters and of the log."""

from traceback import format_exception

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.jobs import tracebacks
from nebula.client.core.jobs.tracebacks import traceback_parts

TIER = "quick"


def caught(call, *arguments):
    try:
        call(*arguments)
    except Exception as error:
        return error


def divide(first, second):
    return 1 / first + 1 / second


def chain(number):
    try:
        raise ExceptionGroup("both", [caught(divide, 0, 1), caught(int, f"x{number}")]) from caught(divide, 1, 0)
    except Exception as error:
        error.add_note(f"job {number}")
        return {}[number]


class TracebackTests(SynchronousTestCase):
    def test_the_text_is_pythons(self):
        """If this failed, a dead letter would show the message, the cause or the failing place of an earlier job."""
        errors = [caught(divide, 0, 1), caught(divide, 1, 0), caught(chain, 1), caught(chain, 2), ValueError("new")]
        for error in errors * 2:
            self.assertEqual(traceback_parts(error), format_exception(error))

    def test_few_stacks_are_kept(self):
        """If this failed, handlers that fail in ever new places would fill the memory."""
        for number in range(tracebacks.MAX_STACKS + 1):
            traceback_parts(caught(exec, compile("1 / 0", f"<{number}>", "exec")))
        self.assertLessEqual(len(tracebacks._stacks), tracebacks.MAX_STACKS)
