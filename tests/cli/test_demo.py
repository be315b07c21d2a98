"""`nebula demo`: the main job in one command, its verdict, and that it leaves nothing behind however it ends."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.commands import demo
from tests.cli.running import SCRIPT, hear_interrupts

TIER = "gate"


class DemoTests(SynchronousTestCase):
    """As a person runs it, with a folder of its own for what it writes."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp()).absolute()
        self.folder.mkdir()

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [sys.executable, "-c", SCRIPT, "demo", "--any-port", *arguments],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env={**os.environ, "TMPDIR": str(self.folder)},
            preexec_fn=hear_interrupts,
        )
        self.addCleanup(process.wait, 20)
        self.addCleanup(process.kill)
        return process

    def nothing_is_left(self) -> None:
        """No node's process, and no file of theirs."""
        running = []
        for process in Path("/proc").glob("[0-9]*"):
            try:
                if str(self.folder).encode() in (process / "cmdline").read_bytes():
                    running.append(process.name)
            except OSError:
                continue
        self.assertEqual((running, list(self.folder.iterdir())), ([], []))

    def test_the_main_job(self) -> None:
        """If this failed, the first command of the README would not show what Nebula is for."""
        said, _ = self.start("--records", "2000").communicate(timeout=120)
        for line in (
            "three nodes ready after",
            "2,000 records",
            "kill -9 n",
            " 0 acknowledged records lost, 0 duplicated",
            "2,000 of 2,000",
            "verification passed",
        ):
            self.assertIn(line, said)
        self.nothing_is_left()

    def test_interrupted(self) -> None:
        """If this failed, Ctrl-C would end in a traceback, or leave three nodes running."""
        process = self.start("--records", "1000000")
        assert process.stdout is not None
        self.assertIn("three nodes ready after", process.stdout.readline())
        self.assertEqual([process.stdout.readline()[:4] for _ in range(4)], ["  NO", "  n1", "  n2", "  n3"])
        process.send_signal(signal.SIGINT)
        said, _ = process.communicate(timeout=60)
        self.assertEqual((process.returncode, said), (130, "\nstopped; no processes are left running\n"))
        self.nothing_is_left()


class CheckTests(SynchronousTestCase):
    """The verdict, of a topic as it should not be."""

    def verdict(self, values: list[bytes]) -> tuple[int, int, int]:
        """(read, lost, doubled) when two batches were acknowledged at 0 and 50, and these values are found."""

        class Client:
            """Answers one fetch with all there is."""

            def __init__(self, _address: Any) -> None: ...

            def __enter__(self) -> Client:
                return self

            def __exit__(self, *_: object) -> None: ...

            def fetch(self, _topic: str, _partition: int, offset: int) -> dict[str, Any]:
                rows = list(enumerate(values))[offset:]
                return {"values": rows, "error_code": 0, "high_watermark": max(len(values), 100)}

        self.patch(demo, "WireClient", Client)
        cluster: Any = SimpleNamespace(client_address=lambda _name: None, leader_of=lambda _topic, _partition: "n1")
        return demo.check(cluster, demo.DemoResult(acked={0: 0, 50: 50}))[:3]

    def test_verdicts(self) -> None:
        """If this failed, the demo would say that all is well when an acknowledged record is lost, doubled or moved."""
        good = [b"%d" % number for number in range(100)]
        self.assertEqual(self.verdict(good), (100, 0, 0))
        self.assertEqual(self.verdict([*good, b"7"]), (101, 0, 1))
        self.assertEqual(self.verdict([*good[:7], b"1007", *good[8:]]), (100, 1, 0))
        self.assertEqual(self.verdict([good[1], good[0], *good[2:]]), (100, 2, 0))
