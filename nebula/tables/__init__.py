"""Topics as Apache Arrow tables. Both the client and the broker use this package, which does no network I/O.

- `batches` converts record batches to columns of bytes.
- `shapes` gives those columns their types, and splits values into a column for each field.
- `column_types` infers and widens the types.
- `text_types` converts text that holds only numbers or times.
- `json_schema_types` derives the types that a JSON Schema declares.
- `json_reading` parses values as JSON.
- `conversion` converts decoded values to cells of a given type.
- `writing` writes tables as an Arrow stream, Parquet, CSV or JSON lines.

These modules require the extra `tables`. Call `need` before importing them.
"""

import atexit
import gc
import os
import sys
from importlib.util import find_spec

from nebula.errors.client import TablesMissing
from nebula.errors.extras import install_hint

FORMATS = {
    "arrow": "application/vnd.apache.arrow.stream",
    "parquet": "application/vnd.apache.parquet",
    "csv": "text/csv; charset=utf-8",
    "ndjson": "application/x-ndjson",
}
"""The output formats of a table, with their media types."""


def need(*packages: str) -> None:
    """:raises TablesMissing: pyarrow, or one of these packages, is not installed."""
    for package in ("pyarrow", *packages):
        if find_spec(package) is None:
            raise TablesMissing(f"the package {package} is not installed (to install it: {install_hint('tables')})")


class _WithoutPandas:
    """Makes numpy and pandas look uninstalled. pyarrow imports them if it can, which takes 0.3 s.
    None in `sys.modules` would not do: pyarrow's compiled code takes that for the module."""

    def find_spec(self, name: str, _path: object, _target: object = None, /) -> None:
        if name in ("numpy", "pandas"):
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)


def dedicate_process() -> None:
    """Tune a process that only makes tables, and runs no code of a user. Call this before importing pyarrow."""
    os.environ["ARROW_DEFAULT_MEMORY_POOL"] = "system"  # other pools reserve and clear far more memory than they use
    sys.meta_path.insert(0, _WithoutPandas())
    gc.set_threshold(50_000)  # most objects come from imports, and are never garbage
    atexit.register(gc.freeze)
