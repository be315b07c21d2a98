"""The protocol's messages as text: a block per message, a line per field, and indentation for structs.

``request KEY NAME flexible-from`` opens a block; a field line is ``name type [versions] [null versions] [tag N versions]
[= default]``; versions are ``3+``, ``0-12`` or ``7``; a type ending in ``[]`` is an array, a bare ``[]`` one of structs, and ``{}`` one struct.
The first line of a request ends with ``served VERSIONS``. Modules that are added to this package are found by themselves.
"""

from importlib import import_module
from pkgutil import iter_modules

TEXT = "".join(import_module(f"{__name__}.{found.name}").TEXT for found in iter_modules(__path__))
