"""The loop of the process that parses schemas, with a mock in the place of each system call."""

import io
import json
from contextlib import redirect_stdout
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.schemas import __main__ as worker

TIER = "quick"


class WorkerTests(SynchronousTestCase):
    def test_each_task_is_limited_and_gets_one_response(self):
        """If this failed, one schema could take all memory or time, or a refusal would end the process."""
        tasks = [
            ["validate", ["AVRO", "{", []]],
            ["decode", [["AVRO", "{", []], ["AVRO", '"int"', []]], [[0, "Ag=="], [1, "Ag=="], [1, "Ag=="]], False],
            ["decode", [["AVRO", '"int"', []]], [[0, "FA=="]], False],
        ]
        self.patch(worker, "MAX_DISPLAYED_BYTES", 1)
        system = mock.MagicMock(argv=["worker", "folder"])
        system.stdin.buffer = io.BytesIO("\n".join(map(json.dumps, tasks)).encode())
        modules = dict.fromkeys(("sys", "os", "resource", "select", "signal", "tempfile"), system)
        with mock.patch.multiple(worker, **modules), redirect_stdout(io.StringIO()) as output:
            worker.serve(worker.do, memory=1000, task_s=5.0, idle_s=None)
        refusal, *results = map(json.loads, output.getvalue().splitlines())
        self.assertEqual((refusal["number"], results), (42201, [{"result": [None, "1"]}, {"result": [None]}]))
        system.setrlimit.assert_has_calls(
            [mock.call(system.RLIMIT_CORE, (0, 0)), mock.call(system.RLIMIT_DATA, (1000, 1000))]
        )
        self.assertEqual(system.setitimer.call_args_list, [mock.call(system.ITIMER_PROF, 5.0)] * 3)
        system.rmdir.assert_called_once_with("folder")
