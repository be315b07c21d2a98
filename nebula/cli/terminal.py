"""Displays the notes and the progress of procedures on standard error."""

import sys
from collections.abc import Callable
from contextlib import AbstractContextManager

import click

from nebula.cli.advice import advise
from nebula.cli.output import note_if_slow, printable, progress
from nebula.errors.client import ClientError
from nebula.operations.feedback import Feedback


class TerminalFeedback(Feedback):
    """The feedback of the `nebula` command."""

    def note(self, text: str) -> None:
        advise(text)

    def note_left_out(self, subject: str, error: ClientError) -> None:
        """Print the reason once per command, although a command may repeat its requests."""
        context = click.get_current_context(silent=True)
        noted = context.meta.setdefault(__name__, set()) if context is not None else set()
        if subject not in noted:
            noted.add(subject)
            self.note(f"left out: {subject} ({printable(error.text or error.what).rstrip('.')})")

    def note_if_slow(self, text: str) -> AbstractContextManager[object]:
        return note_if_slow(text)

    def has_progress_bar(self) -> bool:
        return sys.stderr.isatty()

    def progress(self, label: str, total: int, unit: str) -> AbstractContextManager[Callable[[int], None]]:
        return progress(label, total, unit)


TERMINAL = TerminalFeedback()
