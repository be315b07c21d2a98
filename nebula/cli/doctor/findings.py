"""Finding: the result of one check of `nebula doctor`."""

from __future__ import annotations

from typing import NamedTuple


class Finding(NamedTuple):
    """One thing that was checked."""

    status: str
    """ok, warn (it needs you, though all works), bad or unknown."""
    check: str
    node: str | None
    text: str
    do: str | None = None
