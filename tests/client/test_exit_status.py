"""Each orderly end of a process stores its records, or has the exit status 1."""

import signal
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker
from tests.client import pools

TIER = "gate"

BLOCKING = """
import atexit, multiprocessing, os, signal, sys, threading, time
from nebula import NebulaClient
client = NebulaClient(sys.argv[1], linger=0.2)
TOO_LARGE = bytes(5000)
"""
TWISTED = """
import sys
from twisted.internet import task
from nebula.client.deferred import Client
from nebula.client.services import ClientMultiService

async def main(reactor):
    client = Client(reactor, sys.argv[1])
    client.publish_later("out", None, "stored")
    refused = client.publish_later("out", None, bytes(5000))
    {}

task.react(main)
"""


class ExitStatusTests(SynchronousTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker(offsets_partitions=1))
        self.client = self.broker.client()
        self.client.create_topic("out", 1, configs={"max.message.bytes": 2000})
        self.folder = Path(self.mktemp()).absolute()
        self.folder.mkdir()

    def run_program(self, *parts):
        (self.folder / "main.py").write_text("".join(map(dedent, parts)))
        command = [sys.executable, "main.py", self.broker.bootstrap]
        self.result = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, timeout=60, check=False)
        return self.result.returncode

    def texts(self):
        return [record.text() for record in self.client.consume("out", until_end=True)]

    def test_a_lost_record_and_other_exit_handlers(self):
        """If this failed, a loss would have status 0, or cost the program its exit handlers or its buffered output."""
        status = self.run_program(
            "import atexit; atexit.register(print, 'early')",
            BLOCKING,
            """
            atexit.register(print, "late")
            (report := open("report", "w")).write("unflushed")
            client.publish_later("out", None, TOO_LARGE)
            """,
        )
        report = (self.folder / "report").read_text()
        self.assertEqual((status, self.result.stdout, report), (1, "late\nearly\n", "unflushed"))
        self.assertIn("the exit status is 1", self.result.stderr)

    def test_an_exit_handler_publishes(self):
        """If this failed, the order of exit handlers and imports would decide whether their records are stored."""
        early = "import atexit; atexit.register(lambda: client.publish_later('out', None, 'last'))"
        self.assertEqual(self.run_program(early, BLOCKING, "client.publish_later('out', None, 'first')"), 0)
        importing = BLOCKING + "client.publish_later('out', None, 'imported')"
        self.assertEqual(self.run_program(f"import atexit; atexit.register(exec, {importing!r}, {{}})"), 0)
        self.assertEqual(self.texts(), ["first", "last", "imported"])

    def test_a_block_that_ends_with_an_exception(self):
        """If this failed, `sys.exit(0)` or a caught exception in a client's block would hide a lost record."""
        program = """
            try:
                with client:
                    client.publish_later("out", None, {})
                    raise {}
            except KeyError:
                pass
            """
        cases = [(value, end) for end in ("SystemExit(0)", "KeyError") for value in ("TOO_LARGE", "'stored'")]
        self.assertEqual([self.run_program(BLOCKING, program.format(*case)) for case in cases], [1, 0, 1, 0])

    def test_a_record_after_close(self):
        """If this failed, a record for a closed client would be lost with status 0."""
        self.assertEqual(self.run_program(BLOCKING, "client.close(); client.publish_later('out', None, 'v')"), 1)

    def test_children(self):
        """If this failed, a child whose module connects on import would lose its records, or hide a loss."""
        (self.folder / "tasks.py").write_text(
            BLOCKING + "client.topics()\ndef work(value): client.publish_later('out', None, value)"
        )
        program = f"""
            import multiprocessing
            from nebula import NebulaClient

            if __name__ == "__main__":
                from tasks import TOO_LARGE, work

                for method in {pools.METHODS}:
                    for value in (method, TOO_LARGE):
                        child = multiprocessing.get_context(method).Process(target=work, args=(value,))
                        child.start()
                        child.join()
                        print(child.exitcode, end="")
            """
        self.assertEqual((self.run_program(program), self.result.stdout), (0, "010101"))
        self.assertEqual(self.texts(), list(pools.METHODS))

    def test_pools(self):
        """If this failed, leaving the block of a pool would lose the records of its tasks, or hang."""
        for method in pools.METHODS:
            self.assertEqual(pools.run_pools(self.broker, method, 2), (0, "", 2 * pools.RECORDS), method)

    def test_react(self):
        """If this failed, a Twisted script or service would lose a record with status 0, or fail without a loss."""
        ends = "pass", "client.close()", "ClientMultiService(client).stopService()", "refused.addErrback(id)"
        self.assertEqual([self.run_program(TWISTED.format(end)) for end in ends], [1, 1, 1, 0])
        self.assertEqual(self.texts(), ["stored"] * 4)

    def test_a_signal_that_the_main_thread_misses(self):
        """If this failed, a process whose main thread has just begun to wait would survive SIGTERM."""
        program = """
            def terminate():
                time.sleep(0.1)
                signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

            def work():
                threading.Thread(target=terminate).start()
                threading.Event().wait()

            child = multiprocessing.get_context("fork").Process(target=work, daemon=True)
            child.start()
            child.join()
            print(child.exitcode, flush=True)
            client.publish_later("out", None, "v")
            work()
            """
        status = self.run_program(BLOCKING, program)
        self.assertEqual((status, int(self.result.stdout), self.texts()), (-signal.SIGTERM, -signal.SIGTERM, ["v"]))

    def test_a_signal_during_a_call_of_a_c_library(self):
        """If this failed, a long query of a database driver would keep SIGTERM from ending the process."""
        program = """
            import sqlite3
            client.publish_later("out", None, "v")
            threading.Timer(0.1, os.kill, (os.getpid(), signal.SIGTERM)).start()
            endless = "with recursive r(n) as (select 1 union all select n from r) select count(*) from r"
            sqlite3.connect(":memory:").execute(endless).fetchall()
            """
        self.assertEqual((self.run_program(BLOCKING, program), self.texts()), (128 + signal.SIGTERM, ["v"]))

    def test_signals_that_are_not_for_the_client(self):
        """If this failed, a signal that the program has handled, or that went to its child, would end it."""
        program = """
            former = signal.signal(signal.SIGTERM, lambda *_: signal.signal(signal.SIGTERM, former))
            signal.raise_signal(signal.SIGTERM)
            if not (child := os.fork()):
                while True:
                    time.sleep(0.1)
            os.kill(child, signal.SIGTERM)
            print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
            time.sleep(1.5)
            """
        self.assertEqual((self.run_program(BLOCKING, program), int(self.result.stdout)), (0, -signal.SIGTERM))
