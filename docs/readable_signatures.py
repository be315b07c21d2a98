"""A Sphinx extension: a signature shows every argument, with plain types and defaults."""

import inspect
from typing import Any

from sphinx.application import Sphinx

from generators.signatures import readable_signature
from nebula.exports import DEFINING_MODULES


def rewrite(
    _app: Sphinx, _kind: str, _name: str, documented: Any, _options: Any, arguments: str | None, _returns: str | None
) -> tuple[str, str | None] | None:
    """Return the arguments and the return type to show. A page hides those of a class by writing ``Name()``."""
    is_class = inspect.isclass(documented)
    if not arguments or not callable(documented) or (is_class and arguments == "()"):
        return None
    signature = readable_signature(documented)
    returns = signature.return_annotation
    shown = str(returns) if isinstance(returns, str) and not is_class else None
    return str(signature.replace(return_annotation=signature.empty)), shown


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
