"""The places where a program of the last release's manual stops working on purpose. Empty the list after a release."""

from typing import NamedTuple


class Break(NamedTuple):
    """The page must fail as it was released, and pass after its upgrade step."""

    page: str
    old: str
    """A text in the page, or in the recorded output of its programs."""
    new: str
    """The text after the upgrade step."""
    note: str
    """Words of the line in `changes/` or in the changelog that tells users about the step."""
    example: str = ""
    """The file below `examples/` that has `old`, if the page only runs it."""


BREAKS: list[Break] = []
