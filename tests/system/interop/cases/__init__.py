"""Tables of requests that Nebula and Apache Kafka must answer alike; a module added here is found by itself.

A module has `cases()`, which yields (name, API key, version, body); `ACCEPTED`, name -> the row of
`nebula.wire.differences` that says why Nebula answers something else; and may have `COMPARED`, names of fields that are
compared here although `DIFFERS` leaves them out elsewhere, and `IGNORED`, names of fields that are left out only here.
It may also have `UNTIL`, name -> a condition on the response; that request is repeated until the condition holds.
"""

from importlib import import_module
from pkgutil import iter_modules
from typing import Any

FIRST = ("topics", "metadata", "produce", "reads", "groups")
"""They build upon each other, in this order. All others follow, in the order of their names."""


def tables() -> list[Any]:
    """The modules, in order."""
    modules = {module.name for module in iter_modules(__path__)} - {"base", *FIRST}
    return [import_module(f"{__name__}.{name}") for name in (*FIRST, *sorted(modules))]
