"""The manual builds, and every block of every page works.
`tests/system/manual/manual.py` describes how they are run."""

import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ClusterFailed
from tests.support import ROOT
from tests.system.manual.manual import Block, Terminal, blocks, missing

TIER = "full"
NEEDS = ("curl", "kcat")

DOCS = ROOT / "docs"
FIRST = (ROOT / "README.md", DOCS / "start.md")
ELSEWHERE = {
    "metrics.md",
    "configs.md",
    "differences.md",
    "learning.md",
    "migration.md",
    "mirroring.md",
    "recovery.md",
    "running-tests.md",
    "scaling.md",
    "stream-processing.md",
    "tiered-storage.md",
    "troubleshooting.md",
    "upgrades.md",
}
"""Most are made from the code; the others need Kafka, Quix Streams or special clusters, and have tests of their own."""
PROGRAMS = tuple(
    DOCS / name
    for name in (
        "client.md",
        "consumer-loops.md",
        "async-clients.md",
        "dead-letters.md",
        "clients.md",
        "examples.md",
        "job-tutorial.md",
        "queues.md",
        "tests.md",
        "transactions.md",
        "twisted.md",
    )
)
EVENTS = tuple(
    DOCS / f"{name}.md"
    for name in ("event-tutorial", "webhooks", "views", "event-sourcing", "request-reply", "database-offsets")
)


class ReferenceTests(SynchronousTestCase):
    """Pages made from the code."""

    def test_builds_without_a_warning(self) -> None:
        """If this failed, a page would be missing from the manual, or a link would lead nowhere."""
        command = [sys.executable, "-m", "sphinx", "-W", "--keep-going", "-q", "-b", "html", str(DOCS), self.mktemp()]
        result = subprocess.run(command, capture_output=True, text=True)
        self.assertEqual((result.returncode, result.stderr), (0, ""))


class BlocksTests(SynchronousTestCase):
    """The extraction of commands from pages."""

    def play(self, paths: Iterable[Path], least: int) -> None:
        """Each page in one folder, with a broker of its own unless it starts some itself."""
        terminal, count, installed = Terminal(Path(self.mktemp())), 0, set[str]()
        self.addCleanup(terminal.close)
        for path in paths:
            for block in blocks(path.read_text()):
                try:
                    terminal.serve_if_needed(block)
                    if block.text not in installed:
                        terminal.play(block)
                    if "pip install" in block.text:
                        installed.add(block.text)
                except (AssertionError, ClusterFailed, subprocess.TimeoutExpired) as failed:
                    self.fail(f"{path.relative_to(ROOT)}: {failed}")
                count += 1
            terminal.close()
        self.assertGreaterEqual(count, least)

    def test_the_first_pages(self) -> None:
        """If this failed, a newcomer who types what README and the first page say would see it fail,
        or see something else."""
        self.play(FIRST, 11)

    def test_programs(self) -> None:
        """If this failed, the first programs that somebody copies would not run as their pages say."""
        self.play(PROGRAMS, 15)

    def test_events(self) -> None:
        """If this failed, the tutorial's shop or its tests would fail, or a pattern would not do what its page says."""
        self.play(EVENTS, 24)

    def test_the_other_pages(self) -> None:
        """If this failed, reference pages would show what does not work."""
        others = sorted({*DOCS.glob("*.md")} - {*FIRST, *PROGRAMS, *EVENTS})
        self.play([path for path in others if path.name not in ELSEWHERE], 6)

    def test_expected_output(self) -> None:
        """If this failed, a page could show any output, and nobody would notice when it changes."""
        output = "TOPIC   RECORDS\nalerts    1,203\nready after 0.31 s: 127.0.0.1:7001\n"
        self.assertEqual(missing(["TOPIC RECORDS", "alerts 7", "ready after 9 s: ..."], output), "")
        self.assertEqual(missing(["alerts 7", "TOPIC RECORDS"], output), "TOPIC RECORDS")
        self.assertEqual(missing(["alert 7"], output), "alert 7")

    def test_programs_print_what_follows_them(self) -> None:
        """If this failed, a page could show any output below a program."""
        terminal = Terminal(Path(self.mktemp()))
        module, right, wrong = blocks(
            "```python\n# prices.py\nTEA = 450\n```\n\nA picture:\n\n```text\n-->\n```\n\n"
            "```python\nimport prices; print(prices.TEA)\n```\n\n```text\n450\n```\n\n"
            "```python\nimport prices; print(prices.TEA)\n```\n\n```text\n500\n```\n"
        )
        self.assertEqual([terminal.play(module), terminal.play(right)], ["", "450\n"])
        self.assertIn("does not print", str(self.assertRaises(AssertionError, terminal.play, wrong)))

    def test_the_playable_blocks(self) -> None:
        """If this failed, a page could have commands that no test types."""
        page = (
            "a\n\n    nebula dev\n\n    a --> b\n\n```console\n$ ls\n```\n```text\n$ ls\n```\n```{image} x\n```\n"
            "```sh\nnpm i\n```\n```sh\nopenssl rand 1 | kubectl create\n```\n```sh\ncd x\ndocker ps\n```\n"
        )
        self.assertEqual(blocks(page), [Block("sh", "nebula dev\n"), Block("console", "$ ls\n")])
