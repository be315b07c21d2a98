"""Topics as Apache Arrow tables. Both the client and the broker use this package, which does no network I/O.

- `batches` converts record batches to columns of bytes.
- `shapes` gives those columns their types, and splits values into a column for each field.
- `column_types` infers and widens the types.
- `json_reading` parses values as JSON.
- `conversion` converts decoded values to cells of a given type.
- `writing` writes tables as an Arrow stream, Parquet, CSV or JSON lines.

These modules require the extra `tables`. Call `need` before importing them.
"""

from __future__ import annotations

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
