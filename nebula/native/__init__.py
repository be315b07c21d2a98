"""The kernel: what has to be done with every batch, in one call for many of them.

It exists twice, and both do exactly the same: in C, and in Python for machines where nothing could be compiled. The variable
NEBULA_KERNEL=c or NEBULA_KERNEL=py decides which of them runs; without it the one in C does, if it is there.

- `reference`: all functions in Python. Their docstrings hold for both.
- `_native`: all functions in C (`_native.c`), and the lanes (`lanes.c`, `wait.c`). Their reference is the node without them.
- `builder`: compiles the C when Nebula is installed. After a change of it, `python nebula/native/builder.py` does.

A new function is written in both, and named at the end of this module. `tests/native` compares the two.
"""

from __future__ import annotations

import os
from importlib import import_module
from typing import Any

from nebula.model import StartRefused
from nebula.native import builder, reference

NOT_COMPILED = "the one in C is not compiled; `make native` does it"


def _choose(forced: str) -> tuple[Any, str]:
    """The module that runs, and why it is that one.

    :raises StartRefused: `forced` names no kernel, or one that is not there.
    """
    if forced not in ("", "c", "py"):
        raise StartRefused(f"NEBULA_KERNEL={forced}: this can be c or py")
    if forced == "py":
        return reference, "NEBULA_KERNEL=py"
    try:
        compiled = import_module("nebula.native._native")
    except ImportError as error:
        missing = builder.why_missing() or (NOT_COMPILED if isinstance(error, ModuleNotFoundError) else str(error))
    else:
        if builder.source() == compiled.SOURCE:
            return compiled, "NEBULA_KERNEL=c" if forced else "compiled when Nebula was installed"
        missing = "the one in C was compiled from another version of its source; `make native` does it again"
    if forced:
        raise StartRefused(f"NEBULA_KERNEL=c: {missing}")
    return reference, missing


_functions, REASON = _choose(os.environ.get("NEBULA_KERNEL", ""))
LANGUAGE = "Python" if _functions is reference else "C"
"""The language of the kernel that runs. `REASON` says why it is that one."""

columns, json_lines = getattr(_functions, "columns", None), getattr(_functions, "json_lines", None)
"""These two fill the buffers of Arrow (`columns.h`). Without the kernel in C they are None, and `nebula/tables/batches.py` stands in."""
follow, remember = _functions.follow, _functions.remember
IN_C: Any = None if _functions is reference else _functions
"""For the lanes, which exist only in C."""
