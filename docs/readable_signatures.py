"""A Sphinx extension: a signature shows every argument, with plain types and defaults.

The client's annotations use internal aliases, such as `AtLeastOne`. The manual shows the types that they stand for.
"""

import ast
import inspect
import re
from functools import cache
from typing import Any

from sphinx.application import Sphinx

from generators import ROOT
from generators.signatures import expanded_signature
from nebula.client.core.arguments import REQUIRED
from nebula.exports import DEFINING_MODULES

BLOCKING_TYPES = {"RecordsT": "Records", "FutureT": "Future[Published]", "BlockT": "Block"}
"""The values that the type variables of `BaseClient` have in `NebulaClient`."""
QUALIFIED = {"Client": "nebula.client.deferred.Client"}
"""Two classes have this name. Only the Twisted services take one as an argument."""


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
    if value is inspect.Parameter.empty:
        return value
    if value is REQUIRED:
        return SourceText("REQUIRED")
    return SourceText(getattr(value, "__name__", "...")) if "<" in repr(value) else value


def rewrite(
    _app: Sphinx, _kind: str, _name: str, documented: Any, _options: Any, arguments: str | None, _returns: str | None
) -> tuple[str, str | None] | None:
    """Return the arguments and the return type to show. A page hides those of a class by writing ``Name()``."""
    is_class = inspect.isclass(documented)
    if not arguments or not callable(documented) or (is_class and arguments == "()"):
        return None
    signature = expanded_signature(documented)
    parameters = [
        each.replace(annotation=plain_type(each.annotation), default=plain_default(each.default))
        for each in signature.parameters.values()
        if each.name != "self"
    ]
    returns = plain_type(signature.return_annotation)
    return str(inspect.Signature(parameters)), str(returns) if isinstance(returns, str) and not is_class else None


def rename_keywords(_app: Sphinx, _kind: str, _name: str, _documented: Any, _options: Any, lines: list[str]) -> None:
    """Describe ``**more`` as "others", because the signature shows its keywords instead of that name."""
    lines[:] = [line.replace(":param more:", ":param others:") for line in lines]


def setup(app: Sphinx) -> dict[str, bool]:
    # Sphinx reads the docstrings of attributes from the source of a class's module.
    for cls, module in DEFINING_MODULES.items():
        cls.__module__ = module
    app.connect("autodoc-process-docstring", rename_keywords)
    app.connect("autodoc-process-signature", rewrite)
    return {"parallel_read_safe": True, "parallel_write_safe": True}
