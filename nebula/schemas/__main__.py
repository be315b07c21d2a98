"""The child process in which a node parses schemas and decodes values.

Untrusted input can exhaust time or memory, or crash a parser, so it is isolated here. Each line of standard input is a
task and its arguments as JSON. Each line of standard output has a result, or a refusal's number and text. The only
command-line argument is an empty directory for temporary files.
"""

import base64
import json
import os
import resource
import select
import signal
import sys
import tempfile
import time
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
DECODING_S = 0.1
"""Seconds after which a task begins no further value, so that each value has nearly all of `TASK_S`."""
MAX_REASONS = 20
"""The maximum number of incompatibilities in a result."""


def do(task: str, *arguments: Any) -> Any:
    """Run one task. The first argument is a `SchemaText`, or for "decode" a list of them.

    :raises RegistryRefusal: a schema is not valid.
    """
    if task == "decode":
        return _decode_values(*arguments)
    schema, *rest = (_schema_text(each) if isinstance(each, list | tuple) else each for each in arguments)
    parsed_schema: Any = parsed(schema)
    if task == "compare":
        return _compare(parsed_schema, parsed(rest[0]), any(rest[1:]))
    if task == "is_reshaped":
        return is_reshaped(parsed_schema)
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


def _schema_text(fields: Any) -> SchemaText:
    return SchemaText(fields[0], fields[1], tuple(map(tuple, fields[2])))


def _decode_values(schemas: list[Any], values: list[tuple[int, str]], as_declared: bool) -> list[str | None]:
    """The JSON text of as many of the first values as time and memory allow; None for one that cannot be shown.

    :param values: the index of each value's schema, and its bytes in base64.
    """
    texts, size, until = list[str | None](), 0, time.monotonic() + DECODING_S
    schema_texts = list(map(_schema_text, schemas))
    for number, data in values:
        try:
            schema = parsed(schema_texts[number])
            text = decoded_json(declared_form(schema) if as_declared else schema, base64.b64decode(data))
        except RegistryRefusal, UndecodableValue, RecursionError:
            text = None
        texts.append(text if text is not None and len(text) <= MAX_DISPLAYED_BYTES else None)
        size += len(text or "")
        if size > MAX_DISPLAYED_BYTES // 8 or time.monotonic() > until:
            break
    return texts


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
