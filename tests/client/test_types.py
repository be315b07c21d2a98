"""The manual's programs and the example service pass pyright and mypy, and both checkers still find mistakes."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pyright
from twisted.trial.unittest import SynchronousTestCase

from tests.support import ROOT, tools
from tests.system.manual.manual import blocks

TIER = "full"
NEEDS = ("node",)

FORMS = """
from dataclasses import dataclass
from datetime import timedelta
from typing import assert_type
from uuid import uuid4

from twisted.internet.defer import Deferred

from nebula.client import Message, NebulaClient, Published, Records, Serializer, aio, deferred
from nebula.errors import ClientError, NoSuchTopic, MaxPollIntervalExceeded


@dataclass
class Order:
    cents: int


def blocking(client: NebulaClient, record: Message) -> None:
    assert_type(client.consume("t"), Records)
    assert_type(client.serializer("t-value"), Serializer)
    assert_type(record.json(Order), Order)
    client.publish("t", 5, "v")  # wrong
    NebulaClient(timout=5)  # wrong


def bill(order: Order) -> None: ...
def bill_or_delete(order: Order | None, record: Message) -> None: ...
def mail(address: str) -> None: ...
def show(record: Message) -> None: ...


def workers(client: NebulaClient) -> None:
    client.publish("t", uuid4(), "v")
    client.run(bill, "t", group="g", into=Order, retry_for=timedelta(hours=6), time_limit=timedelta(minutes=1))
    client.run(bill_or_delete, "t", group="g", into=Order)
    client.run(bill, "t", group="g", into=Order | None)
    client.run(lambda record: record.value, "t", group="g")
    client.run(show, "t", group="g", protocol="share")
    client.run(mail, "t", group="g", into=Order)  # wrong
    client.run(show, "t", group="g", protocol="shared")  # wrong
    client.run(show, "t", group="g", order="keys")  # wrong


async def awaited(client: aio.Client) -> None:
    async with client.consume("t", group="g") as records:
        assert_type(await records.poll(1), list[Message])
    await client.consume("t")  # wrong
    client.consume("t", grup="g")  # wrong


def twisted(client: deferred.Client, records: deferred.Subscription) -> None:
    assert_type(client.publish_later("t", "k", "v"), Deferred[Published])
    assert_type(records.seek("t", 0, 0), None)


errors: list[ClientError] = [NoSuchTopic("t"), MaxPollIntervalExceeded()]
NoSuchTopic().no_such_attribute  # wrong
"""
"""Each client's forms. Exactly the lines marked as wrong must be reported."""
UNTYPED_TASKS = "\n# pyright: reportFunctionMemberAccess=false\n"
"""Celery has no annotations, so pyright takes a task for a plain function."""


class TypeTests(SynchronousTestCase):
    """Both checkers, as a user runs them outside the checkout."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp()).absolute()
        shutil.copytree(ROOT / "examples" / "service", self.folder)
        (self.folder / "forms.py").write_text(FORMS)
        programs = {
            (block.module or f"{page.stem.replace('-', '_')}_{number}") + ".py": block.text
            for page in (ROOT / "README.md", *(ROOT / "docs").glob("*.md"))
            for number, block in enumerate(blocks(page.read_text()))
            if block.kind == "python" and (block.module or "nebula" in block.text)
        }
        self.assertGreater(len(programs), 12)
        for name, text in programs.items():
            (self.folder / name).write_text(text + UNTYPED_TASKS * ("@app.task" in text))
        self.expected_errors = {
            ("forms.py", number) for number, line in enumerate(FORMS.splitlines(), 1) if line.endswith("# wrong")
        }

    def check(self, reports: list[tuple[str, int, str]]) -> None:
        self.assertEqual([report for report in reports if report[:2] not in self.expected_errors], [])
        self.assertEqual({report[:2] for report in reports}, self.expected_errors)

    def test_pyright(self) -> None:
        """If this failed, Pylance would underline a correct program of the manual, or miss a wrong call."""
        (self.folder / "pyrightconfig.json").write_text(json.dumps({"extraPaths": [str(ROOT)]}))
        # The package's own launcher would look for updates, and may download Node.js.
        program = Path(pyright.__file__).with_name("dist") / "index.js"
        command = ["node", str(program), "--outputjson", "--pythonpath", sys.executable, "-p", str(self.folder)]
        diagnostics = json.loads(tools.run(command, seconds=600, expect=None)[0])["generalDiagnostics"]
        errors = (diagnostic for diagnostic in diagnostics if diagnostic["severity"] == "error")
        self.check(
            [(Path(error["file"]).name, error["range"]["start"]["line"] + 1, error["message"]) for error in errors]
        )

    def test_mypy(self) -> None:
        """If this failed, mypy would reject a correct program of the manual, or miss a wrong call."""
        flags = [
            "--config-file=",
            "--check-untyped-defs",
            "--follow-imports=silent",
            "--disable-error-code=import-untyped",
        ]
        environ = {**os.environ, "MYPYPATH": str(ROOT)}
        result = subprocess.run(
            [sys.executable, "-m", "mypy", *flags, "."],
            cwd=self.folder,
            env=environ,
            capture_output=True,
            text=True,
            timeout=600,
        )
        self.check(
            [
                (name, int(line), text)
                for name, line, text in re.findall(r"^(\S+):(\d+): error: (.*)", result.stdout, re.M)
            ]
        )
