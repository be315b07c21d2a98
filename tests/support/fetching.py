"""Fetches what Maven, npm and Go bring. Tests fetch it on first use too, each thing once for this machine."""

from __future__ import annotations

from tests.broker.http.console.pages import browser
from tests.system.interop import go_program, java_programs, java_tools, test_kafkajs


def main() -> None:
    """What is there already is left alone."""
    java_tools.jars()
    java_programs.with_own_jars("SpringCopy")
    java_programs.with_own_jars("KafkaTests")
    test_kafkajs.packages()
    go_program.program("login")
    browser.packages()
