"""Writes this package's modules anew from the schemas: ``python -m nebula.wire.bodies``. A test sees that they are current."""

from __future__ import annotations

from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from pkgutil import iter_modules

from nebula.wire import schemas
from nebula.wire.schema import MAX, NEVER, Field, Schema, parse

HERE = Path(__file__).parent
TYPES = {
    "string": "str", "uuid": "bytes", "bytes": "Buffer", "bool": "bool", "float64": "float",
    "int8": "int", "int16": "int", "uint16": "int", "int32": "int", "int64": "int",
}  # fmt: skip
RECORDS = {"Request": "memoryview", "Response": "list[Buffer] | Buffer"}
"""In a request they are a view of its frame. In an answer they may also be the chunks that a log was read in."""
DIRECTIONS = {"request": "Request", "response": "Response"}


def camel(name: str) -> str:
    """``topic_data`` → ``TopicData``."""
    return "".join(part.capitalize() for part in name.split("_"))


def classes(schema: Schema, suffix: str) -> Iterator[str]:
    """The source of one message's classes, the inner ones first."""
    message = schema.name + suffix
    taken = {message}

    def one(name: str, fields: list[Field]) -> Iterator[str]:
        lines = []
        for field in fields:
            kind = field.type.removesuffix("[]")
            if field.fields:
                inner = message + camel(field.name)
                if inner in taken:
                    inner = name + camel(field.name)
                taken.add(inner)
                yield from one(inner, field.fields)
                kind = inner
            else:
                kind = RECORDS[suffix] if kind == "records" else TYPES[kind]
            if field.type.endswith("[]"):
                kind = f"list[{kind}]"
            if field.nullable != NEVER:
                kind += " | None"
            lines.append(f"    {field.name}: {kind}{_versions(field)}")
        yield "\n".join([f"class {name}(TypedDict, total=False):", *(lines or ["    ..."])])

    yield from one(message, schema.fields)


def _versions(field: Field) -> str:
    low, high = field.versions
    if (low, high) == (0, MAX):
        return ""
    return f"  # v{low}+" if high == MAX else f"  # v{low}-{high}"


def module(name: str) -> str:
    """The source of the module for the schema module called `name`."""
    found = parse(import_module(f"{schemas.__name__}.{name}").TEXT)
    parts = [part for (way, _key), schema in found.items() for part in classes(schema, DIRECTIONS[way])]
    body = "\n\n\n".join(parts)
    imports = "from typing import TypedDict"
    if "Buffer" in body:
        imports += "\n\nfrom nebula.model import Buffer"
    return (
        f'"""Bodies of the messages in `nebula.wire.schemas.{name}`. Generated: see `nebula/wire/bodies/__main__.py`."""\n\n'
        f"from __future__ import annotations\n\n{imports}\n\n\n{body}\n"
    )


def names() -> list[str]:
    """The schema modules that have messages."""
    return [found.name for found in iter_modules(schemas.__path__)]


if __name__ == "__main__":
    for name in names():
        (HERE / f"{name}.py").write_text(module(name))
