"""The IDs that `nebula topic produce` gives to its records."""

from collections.abc import Callable

import click

from nebula.cli.record_lines import argument_bytes
from nebula.records.lines import LineHeaders

FindID = Callable[[int, LineHeaders], bytes]
"""Returns the ID of a record from its line number and its headers, or raises a ValueError."""


def id_finder(common_id: str | None, header: str | None, is_single: bool) -> FindID | None:
    """Interpret the options --id and --id-header. `is_single` says that the input is one -m."""
    if common_id is None and header is None:
        return None
    if common_id is not None and header is not None:
        raise click.UsageError("--id and --id-header both choose the IDs: omit one")
    if not (common_id or header):
        raise click.UsageError("--id and --id-header must not be empty")
    from nebula.records.ids import MAX_ID_BYTES, numbered_id

    common = argument_bytes(common_id or "")

    def find_id(number: int, headers: LineHeaders) -> bytes:
        found = (common if is_single else numbered_id(common, number)) if header is None else dict(headers).get(header)
        if not found:
            raise ValueError(f"the record has no header {header} with its ID")
        if len(found) > MAX_ID_BYTES:
            raise ValueError(f"the ID has {len(found):,} bytes, and the maximum is {MAX_ID_BYTES:,}")
        return found

    return find_id
