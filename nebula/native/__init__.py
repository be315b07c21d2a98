"""The C extension, and its fallback in Python.

- `src`: the C source. It has functions that check and build batches, fill Arrow columns, sync files and untrack
  tuples, and the fast path; `src/fast_path.h` introduces that.
- `reference`: the functions on batches in Python, for machines where nothing could be compiled.
  Their docstrings hold for both. The reference of the fast path is the node without it.
- `boundary`: the types that cross between Python and the fast path.
- `builder`: compiles the C when Nebula is installed, and for `make native`.

The extension is used if it is there. NEBULA_NATIVE=c requires it, and NEBULA_NATIVE=py turns it off.
`tests/native` compares the two.
"""

from collections.abc import Callable
from importlib import import_module
from typing import Any

from nebula.model import Buffer, StartRefused
from nebula.native import builder

NOT_COMPILED = "the C extension is not compiled; run `make native`"


def _load() -> tuple[Any, str]:
    """Return the extension, or None and the reason why it cannot be used."""
    if unsupported := builder.unsupported():
        return None, unsupported
    try:
        extension = import_module("nebula.native._native")
    except ImportError as error:
        return None, builder.why_missing() or (NOT_COMPILED if isinstance(error, ModuleNotFoundError) else str(error))
    if builder.source() != extension.SOURCE:
        return None, "the C extension was compiled from another version of its source; run `make native`"
    return extension, "compiled when Nebula was installed"


def _choose() -> tuple[Any, str]:
    """Return the extension or None, and the reason for that choice.

    :raises StartRefused: the environment variable has an unknown value, or requires an extension that is missing.
    """
    variable, value = builder.CHOICE, builder.choice()
    if value not in ("", "c", "py"):
        raise StartRefused(f"{variable}={value}: the value must be c or py")
    if value == "py":
        return None, f"{variable}=py"
    extension, reason = _load()
    if value and extension is None:
        raise StartRefused(f"{variable}=c: {reason}")
    return extension, f"{variable}=c" if value else reason


EXTENSION, REASON = _choose()
"""The C extension, or None, and the reason."""
LANGUAGE = "Python" if EXTENSION is None else "C"
IS_DISABLED = builder.choice() == "py"
"""Whether the environment turns the extension off."""

_FUNCTIONS: Any = EXTENSION
if EXTENSION is None:
    from nebula.native import reference

    _FUNCTIONS = reference
follow = _FUNCTIONS.follow
verify = _FUNCTIONS.verify
remember = _FUNCTIONS.remember
json_lines = _FUNCTIONS.json_lines
crc32c: Callable[[Buffer], int] = _FUNCTIONS.crc32c
"""The checksum for the modules that the client imports. The package of that name loads 60 more modules."""
encode_records: Callable[[tuple[Any, ...]], tuple[bytes, int] | None] | None
encode_records = getattr(EXTENSION, "encode_records", None)
"""`nebula.records.record.encode_records_in_python`, for tuples and bytes. The result is None for other types."""
columns = getattr(EXTENSION, "columns", None)
"""Fills Arrow's buffers. Without the extension it is None, and `nebula/tables/batches.py` reads the records."""
murmur2: Callable[[bytes, int], int] | None = getattr(EXTENSION, "murmur2", None)
"""The hash of keys. Without the extension it is None, and `nebula/records/partitioner.py` hashes in Python."""
