"""The manual's page with the signature and the first sentence of each public method of the client.

The pages of `docs/api` have only Sphinx's directives, so they cannot be read in a checkout. They give this page the
order and the headings of the client's methods.
"""

import inspect
import re
import textwrap
from collections.abc import Iterable, Iterator
from typing import Any

from generators import ROOT
from generators.signatures import readable_signature
from nebula.client import Message, NebulaClient, Records, View, aio

WIDTH = 120
HEAD = """# Methods of the Python client

This page has the signature and the first sentence of each method. `make reference` generates it from the code. For the whole text, call
`help(NebulaClient.publish)`, or open the [API reference](api/client.md) on the manual's site. [Python client](client.md) shows how to begin.

The signatures are those of the blocking client, `NebulaClient`, without `self`. The clients for [asyncio and Twisted](async-clients.md)
have the same methods. With asyncio, await all of them except these:

| Object | Not awaited |
|---|---|
"""  # noqa: E501
AWAITED = {"The client": aio.Client, "A consumer": aio.Records, "A view": aio.View}
RESULTS = {"A consumer: `Records`": Records, "A record: `Message`": Message, "A view: `View`": View}


def page() -> str:
    """Return the text of the page."""
    rows = "".join(f"| {title} | {', '.join(_not_awaited(cls))} |\n" for title, cls in AWAITED.items())
    sections = [_section(title, NebulaClient, names) for title, names in _tasks()]
    sections += [_section(title, cls, _member_names(cls)) for title, cls in RESULTS.items()]
    return "\n".join([HEAD + rows, *sections])


def _tasks() -> Iterator[tuple[str, list[str]]]:
    """Yield the headings of the site's API reference, each with the client's methods below it."""
    for name in ("client", "admin"):
        for section in (ROOT / f"docs/api/{name}.md").read_text(encoding="utf-8").split("\n## ")[1:]:
            constructor = ["__init__"] if ".. autoclass:: NebulaClient\n" in section else []
            if methods := re.findall(r"automethod:: NebulaClient\.(\w+)", section):
                yield section.partition("\n")[0], constructor + methods


def _member_names(cls: type) -> list[str]:
    """Return the public methods and properties that Nebula defines for a class, in the order of their source."""
    bases = [each for each in reversed(cls.__mro__) if each.__module__.startswith("nebula.")]
    members = {name: value for base in bases for name, value in vars(base).items() if not name.startswith("_")}
    return [name for name, value in members.items() if inspect.isfunction(value) or isinstance(value, property)]


def _not_awaited(cls: type) -> list[str]:
    return [f"`{name}`" for name in sorted(_member_names(cls)) if not inspect.iscoroutinefunction(getattr(cls, name))]


def _section(title: str, cls: type, names: Iterable[str]) -> str:
    fields = "".join(f"{name}: {_field_type(cls, name)}\n" for name in getattr(cls, "_fields", ()))
    stubs = [_stub(name, getattr(cls, name)) for name in names]
    return f"## {title}\n\n```py\n{'\n'.join(filter(None, [fields, *stubs]))}```\n"


def _field_type(cls: type, name: str) -> str:
    return str(readable_signature(cls).parameters[name]).partition(": ")[2].partition(" = ")[0]


def _stub(name: str, member: Any) -> str:
    """Return a method or a property as a definition whose body is its first sentence."""
    is_property = isinstance(member, property)
    signature = readable_signature(member.fget if is_property else member)
    # A coroutine's result is that of the blocking client. `publish` names that awaitable in its annotation.
    text = re.sub(r"-> Awaitable\[(.*)\]$", r"-> \1", signature.format(max_width=0))
    head = _wrap([line.strip() for line in f"def {name}{text}:".splitlines()])
    body = textwrap.fill(f'"""{_first_sentence(member)}"""', WIDTH, initial_indent=" " * 4, subsequent_indent=" " * 4)
    return f"{'@property\n' * is_property}{head}\n{body}\n"


def _wrap(parts: list[str]) -> str:
    """Fill lines with the parts of a signature, without breaking one."""
    lines = parts[:1]
    for part in parts[1:]:
        if lines[-1].endswith("(") or part.startswith(")"):
            lines[-1] += part
        elif len(lines[-1]) + len(part) < WIDTH:
            lines[-1] += f" {part}"
        else:
            lines.append(" " * 8 + part)
    return "\n".join(lines)


def _first_sentence(member: Any) -> str:
    """Return the first sentence of a docstring, on one line."""
    paragraph = " ".join((inspect.getdoc(member) or "").partition("\n\n")[0].split())
    return re.split(r"(?<=\.) ", paragraph, maxsplit=1)[0].replace("``", "`")
