"""Makes exported classes report their public module. Pickles then name that module, and not a file that may move.

`inspect.getsource` searches a class's `__module__` too, and no longer finds such a class. So this is only for classes
that an internal module defines.
"""

import re
import sys
from collections.abc import Callable

DEFINING_MODULES: dict[type, str] = {}
"""The module that has the source of each exported class."""


def exported_from[C: type](package: str) -> Callable[[C], C]:
    """Return a class decorator that adds the class to `package`, and sets its `__module__` accordingly."""

    def export(cls: C) -> C:
        public = vars(sys.modules[package])
        defining = vars(sys.modules[DEFINING_MODULES.setdefault(cls, cls.__module__)])
        # `typing.get_type_hints` and pydantic look up the names in a class's annotations in its `__module__`.
        for name in defining.keys() & re.findall(r"\w+", " ".join(map(str, cls.__annotations__.values()))):
            public.setdefault(name, defining[name])
        public[cls.__name__] = cls
        cls.__module__ = package
        return cls

    return export
