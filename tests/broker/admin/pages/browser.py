"""Chromium, as the system has it, and a server with made-up clusters. Both start once for all tests of a process."""

import atexit
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import Future
from functools import cache, wraps
from pathlib import Path
from queue import SimpleQueue
from threading import Thread
from typing import Any

from playwright.sync_api import Browser, Locator, Page, sync_playwright
from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import PATIENT_S, START_S
from tests.support import ROOT
from tests.support.node_packages import node_packages
from tests.support.tools import need

SCREENS = (("light", 1366, 768), ("dark", 1366, 768), ("light", 390, 844), ("dark", 390, 844))


def packages() -> Path:
    """axe-core and TypeScript."""
    return node_packages(Path(__file__).parent / "packages" / "package.json")


@cache
def _calls() -> SimpleQueue[tuple[Future[Any], Callable[[], Any]]]:
    """Return the queue of calls for the browser's thread, which lives until the process ends."""
    calls: SimpleQueue[tuple[Future[Any], Callable[[], Any]]] = SimpleQueue()

    def work() -> None:
        while True:
            outcome, call = calls.get()
            try:
                outcome.set_result(call())
            except BaseException as error:  # the caller's to judge
                outcome.set_exception(error)

    Thread(target=work, daemon=True).start()
    return calls


def beside(call: Callable[..., Any]) -> Callable[..., Any]:
    """`call`, carried out by the browser's thread.

    Playwright leaves the thread that it is used in with an event loop that seems to run.
    Later tests of the same process could not use asyncio there.
    """

    @wraps(call)
    def in_browser_thread(*arguments: Any, **kwargs: Any) -> Any:
        outcome: Future[Any] = Future()
        _calls().put((outcome, lambda: call(*arguments, **kwargs)))
        return outcome.result()

    return in_browser_thread


class BrowserTestCase(SynchronousTestCase):
    """Tests of pages. The tests, their `setUp` and their cleanups run in the browser's thread."""

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        for name, method in list(vars(cls).items()):
            if name == "setUp" or name.startswith("test"):
                setattr(cls, name, beside(method))

    def addCleanup[**P](self, f: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> None:  # type: ignore[override]  # as unittest and trial, which differ
        super().addCleanup(beside(f), *args, **kwargs)

    def open_console(self, address: str, **options: Any) -> ConsoleTab:
        tab = ConsoleTab(address, **options)
        self.addCleanup(tab.page.close)
        return tab


@cache
def browser() -> Browser:
    """The only browser. Playwright's own download is not needed. To be called in the browser's thread."""
    need("chromium")
    playwright = sync_playwright().start()
    atexit.register(beside(playwright.stop))
    started = playwright.chromium.launch(executable_path=shutil.which("chromium"), timeout=START_S * 1000)
    atexit.register(beside(started.close))
    return started


@cache
def fake() -> str:
    """The address of the made-up clusters."""
    command = [sys.executable, "-m", "tests.broker.admin.pages.fake", "0"]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT)
    atexit.register(process.wait)
    atexit.register(process.kill)
    assert process.stdout is not None
    return f"http://127.0.0.1:{int(process.stdout.readline())}"


class ConsoleTab:
    """A browser page and its errors."""

    def __init__(
        self, address: str, width: int = 1280, height: int = 860, theme: Any = "light", **options: Any
    ) -> None:
        self.wrong: list[str] = []
        self.page: Page = browser().new_page(viewport={"width": width, "height": height}, color_scheme=theme, **options)
        self.page.set_default_timeout(PATIENT_S * 1000)
        self.page.on("pageerror", lambda error: self.wrong.append(str(error)))
        self.page.on("console", lambda message: self.wrong.append(message.text) if message.type == "error" else None)
        self.page.goto(address)

    def __enter__(self) -> ConsoleTab:
        return self

    def __exit__(self, *_: object) -> None:
        self.page.close()

    def go(self, place: str) -> None:
        """Another page of the console."""
        self.page.evaluate("place => { location.hash = place }", place)

    def wait_for(self, text: str) -> None:
        self.page.locator("main, dialog").get_by_text(text).locator("visible=true").first.wait_for()

    def button(self, name: str) -> Locator:
        return self.page.get_by_role("button", name=name, exact=True).last

    def buttons(self, pattern: str) -> list[str]:
        """The texts of the buttons whose names begin with a regular expression."""
        return self.page.get_by_role("button", name=re.compile(f"^({pattern})")).all_inner_texts()

    def press(self, name: str) -> None:
        """Click a button. A dialog may be loaded on demand, and have a button with the name of one on the page."""
        opens = name.endswith("…") or (name == "Publish" and not self.page.locator("dialog[open]").count())
        self.button(name).click()
        if opens:
            self.page.locator("dialog[open]").wait_for()

    def violations(self) -> list[str]:
        """Return axe-core's findings as text. It runs outside the page's content security policy,
        which blocks other scripts."""
        if not self.page.evaluate("typeof axe === 'object'"):
            self.page.evaluate((packages() / "axe-core" / "axe.min.js").read_text())
        violations = self.page.evaluate("axe.run(document, {resultTypes: ['violations']})")["violations"]
        return [
            f"{violation['id']}: {node['target']} {node['failureSummary']}"
            for violation in violations
            for node in violation["nodes"]
        ]

    def check_view(self, name: str) -> None:
        """Check that the view is accessible in both themes and fits a phone.
        NEBULA_SCREENSHOTS names a directory for pictures."""
        for theme, width, height in SCREENS:
            self.page.emulate_media(color_scheme=theme)
            self.page.set_viewport_size({"width": width, "height": height})
            self.page.locator(f"html[data-theme={theme}]").wait_for()
            assert self.page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0, f"{name} is too wide"
            if (theme == "light") == (width > 400):
                violations = self.violations()
                assert not violations, (name, violations)
            if directory := os.environ.get("NEBULA_SCREENSHOTS"):
                self.page.screenshot(path=f"{directory}/{name}-{theme}-{width}.png")
        self.page.set_viewport_size({"width": 1366, "height": 768})
        errors = [error for error in self.wrong if "Failed to load resource" not in error]
        assert not errors, (name, errors)
