"""The child process in which a node parses schemas and decodes values.

Untrusted input can exhaust time or memory, or crash a parser, so it is isolated here. Each line of standard input is a
task and its arguments as JSON. Each line of standard output has a result, or a refusal's number and text. The only
command-line argument is an empty directory for temporary files.
"""

from __future__ import annotations

import base64
import json
import os
import resource
import select
import signal
import sys
import tempfile
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from typing import Any

from nebula.schemas import RegistryRefusal, SchemaText, UndecodableValue, parsed, refusing_invalid
from nebula.schemas.values import declared_form, decoded_json, is_reshaped

MEMORY, TASK_S = 512 << 20, 5.0
"""The limits on memory in bytes, and on CPU seconds per task. Exceeding either ends the process."""
IDLE_S = 60.0
"""Seconds without a task after which the process ends, and gives its memory back."""
MAX_DISPLAYED_BYTES = 8 << 20
MAX_REASONS = 20
"""The maximum number of incompatibilities in a result."""


def do(task: str, *arguments: Any) -> Any:
    """Run one task, whose first argument is a `SchemaText`. :raises RegistryRefusal: a schema is not valid."""
    schema, *rest = (
        SchemaText(each[0], each[1], tuple(map(tuple, each[2]))) if isinstance(each, list | tuple) else each
        for each in arguments
    )
    parsed_schema: Any = parsed(schema)
    if task == "compare":
        return _compare(parsed_schema, parsed(rest[0]), any(rest[1:]))
    if task == "is_reshaped":
        return is_reshaped(parsed_schema)
    if task == "decode":
        try:
            text = decoded_json(
                declared_form(parsed_schema) if any(rest[1:]) else parsed_schema, base64.b64decode(arguments[1])
            )
        except (UndecodableValue, RecursionError):
            return None
        return text if len(text) <= MAX_DISPLAYED_BYTES else None
    with refusing_invalid(schema.kind):
        if task == "validate":
            parsed_schema.validate()
            return sorted(parsed_schema.field_names())
        if task == "serialized":
            return parsed_schema.serialized()
        if task == "resolved":
            return parsed_schema.canonical(False)
        digest = sha256(parsed_schema.canonical(rest[0]).encode()).hexdigest()
        return digest if task == "digest" else (parsed_schema.stored(rest[0]), digest)


def _compare(reader: Any, writer: Any, lenient: bool) -> Any:
    if reader.kind != writer.kind:
        return [("SCHEMA_TYPE_CHANGED", "Incompatible because of different schema type")]
    try:
        reasons = reader.cannot_read(writer, lenient) if reader.kind == "JSON" else reader.cannot_read(writer)
        return reasons[:MAX_REASONS]
    except Exception as error:  # a stored schema may have a keyword or a pattern that cannot be used
        return [("NOT_COMPARABLE", f"The schemas cannot be compared: {error!r}"[:500])]


def serve(do: Callable[..., Any], memory: int, task_s: float, idle_s: float | None) -> None:
    """Do tasks until the input ends, or one of the limits is reached."""
    tempfile.tempdir = folder = sys.argv[1]
    with suppress(ValueError, OSError):  # not permitted, or the limit is lower already
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        resource.setrlimit(resource.RLIMIT_DATA, (memory, memory))
    try:
        while select.select([sys.stdin], [], [], idle_s)[0] and (line := sys.stdin.buffer.readline()):
            signal.setitimer(signal.ITIMER_PROF, task_s)
            try:
                response = {"result": do(*json.loads(line))}
            except RegistryRefusal as refused:
                response = {"number": refused.number, "text": str(refused)}
            print(json.dumps(response), flush=True)
    finally:
        os.rmdir(folder)  # the node cannot remove it if it was killed


if __name__ == "__main__":
    serve(do, MEMORY, TASK_S, IDLE_S)
