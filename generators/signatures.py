"""Signatures that show every argument, for the manual and for the list of public names."""

import ast
import re
from collections.abc import Callable
from functools import cache
from inspect import Parameter, Signature, signature
from typing import Any

from generators import ROOT
from nebula.client import Consume, NebulaClient, Settings, options
from nebula.client.core.arguments import REQUIRED

DEFAULTS_FROM: dict[str, Callable[..., Any]] = {
    "SettingArguments": Settings,
    "ConsumeArguments": Consume,
    "JobArguments": NebulaClient.run,
}
"""The callable that has the defaults for each `TypedDict` of `nebula.client.options`."""
OWN_DEFAULTS = {("JobArguments", "give_up_on"): (), ("SettingArguments", "host"): None}
BLOCKING_TYPES = {"RecordsT": "Records", "FutureT": "Future[Published]", "BlockT": "Block", "ViewT": "View"}
"""The values that the type variables of `BaseClient` have in `NebulaClient`."""
QUALIFIED = {"Client": "nebula.client.deferred.Client"}
"""Two classes have this name. Only the Twisted services take one as an argument."""


def expanded_signature(function: Callable[..., Any]) -> Signature:
    """Return a function's signature, with the keywords of ``**more: Unpack[...]`` as parameters of their own."""
    original = signature(function)
    parameters = []
    for parameter in original.parameters.values():
        unpacked = re.fullmatch(r"Unpack\[(\w+)\]", str(parameter.annotation))
        parameters += _keywords(unpacked[1]) if unpacked else [parameter]
    return original.replace(parameters=parameters)


def _keywords(typed_dict: str) -> list[Parameter]:
    defaults = {name: each.default for name, each in signature(DEFAULTS_FROM[typed_dict]).parameters.items()}
    defaults |= {name: value for (owner, name), value in OWN_DEFAULTS.items() if owner == typed_dict}
    return [
        Parameter(name, Parameter.KEYWORD_ONLY, default=defaults[name], annotation=hint.__forward_arg__)
        for name, hint in getattr(options, typed_dict).__annotations__.items()
    ]


def readable_signature(function: Callable[..., Any]) -> Signature:
    """Return the expanded signature without `self`, and with the types that internal aliases stand for."""
    expanded = expanded_signature(function)
    parameters = [
        each.replace(annotation=plain_type(each.annotation), default=plain_default(each.default))
        for each in expanded.parameters.values()
        if each.name != "self"
    ]
    return Signature(parameters, return_annotation=plain_type(expanded.return_annotation))


class SourceText(str):
    """Text that a signature prints without quotes."""

    __repr__ = str.__str__


@cache
def aliases() -> dict[str, str]:
    """Return the definition of each type alias in the client."""
    paths = sorted(ROOT.glob("nebula/client/**/*.py"))
    statements = (each for path in paths for each in ast.parse(path.read_text(encoding="utf-8")).body)
    return (
        BLOCKING_TYPES
        | QUALIFIED
        | {
            name: ast.unparse(each.value)
            for each in statements
            if isinstance(each, ast.Assign) and isinstance(each.value, ast.Name | ast.BinOp | ast.Subscript)
            if re.fullmatch(r"[A-Z][a-z]\w+", name := ast.unparse(each.targets[0]))
        }
    )


def plain_type(annotation: Any) -> Any:
    text = getattr(annotation, "__forward_arg__", annotation)
    if not isinstance(text, str):
        return annotation
    known = aliases()
    return SourceText(re.sub(r"[\w.]+", lambda word: plain_type(known[word[0]]) if word[0] in known else word[0], text))


def plain_default(value: Any) -> Any:
    if value is Parameter.empty:
        return value
    if value is REQUIRED:
        return SourceText("REQUIRED")
    return SourceText(getattr(value, "__name__", "...")) if "<" in repr(value) else value
