"""Issues deprecation warnings, and attributes each to the line of the program that has to change."""

from __future__ import annotations

import sys
import warnings

INTERMEDIARIES = ("nebula.", "importlib.", "_frozen_importlib", "dataclasses.", "twisted.internet.defer.")
"""Prefixes of the modules whose frames can lie between a program's call and the warning."""


def warn_deprecated(subject: str, *, since: str | None, advice: str, visible: bool = False) -> None:
    """Warn that `subject` is deprecated.

    :param since: the release that deprecated it. None is only for a message whose text a release has fixed.
    :param advice: names the replacement, as in "use stall_timeout".
    :param visible: issue a `FutureWarning`, which Python shows by default, because the result may be unintended.
    """
    version = f" since Nebula {since}" if since else ""
    warn_caller(f"{subject} is deprecated{version}: {advice}", FutureWarning if visible else DeprecationWarning)


def warn_caller(message: str, category: type[Warning]) -> None:
    """Issue a warning at the nearest frame of the program. Its depth differs between the three clients."""
    frame = sys._getframe()
    while frame.f_back is not None and f"{frame.f_globals.get('__name__')}.".startswith(INTERMEDIARIES):
        frame = frame.f_back
    module = frame.f_globals.get("__name__", "<string>")
    already_shown = frame.f_globals.setdefault("__warningregistry__", {})
    warnings.warn_explicit(message, category, frame.f_code.co_filename, frame.f_lineno, module, already_shown)
