"""Reads a program's annotations, and tolerates those that cannot be evaluated.

From Python 3.14 on, annotations are evaluated when they are first read (PEP 649). So they can name a class that is
imported only for type checkers, and reading them in the usual way then raises NameError.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from typing import Any

if sys.version_info >= (3, 14):
    from annotationlib import Format, get_annotations

    def written_annotations(cls: type) -> dict[str, Any]:
        """A class's own annotations. One that cannot be evaluated is a `ForwardRef`."""
        return get_annotations(cls, format=Format.FORWARDREF)

    def signature_of(function: Callable[..., Any]) -> inspect.Signature:
        """A function's signature. An annotation that cannot be evaluated is a `ForwardRef`."""
        return inspect.signature(function, annotation_format=Format.FORWARDREF)

else:
    written_annotations, signature_of = inspect.get_annotations, inspect.signature
