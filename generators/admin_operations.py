"""Finds the declared administrative operations, and generates the typed paths with which commands fetch reports."""

import re
from functools import cache
from importlib import import_module
from inspect import getmembers, isclass
from pkgutil import walk_packages
from typing import Any, get_args, get_type_hints

import nebula.broker
from generators import ROOT
from nebula.broker.lifecycle.operations import AdminOperation, declared_operations

TIMED_PAGES = "cluster", "events"
"""The pages of which commands also read the fields that every page has."""
HEAD = '''"""The reports that commands fetch, with their handlers' return types, so that mypy checks both sides.

`make reference` generates this module from the declarations, for the names that the package uses. The types describe
this release. Read a field with `get` if nodes of the previous release leave it out.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
{imports}
{classes}

class ReportPath[ReportT](str):
    """The path of a report of type `ReportT`."""

    def __add__(self, suffix: str) -> ReportPath[ReportT]:
        """Append a name or a query."""
        return ReportPath(f"{{self}}{{suffix}}")


'''


@cache
def all_operations() -> list[AdminOperation]:
    """The operations of all classes of the broker, with unbound handlers."""
    modules = [import_module(each.name) for each in walk_packages(nebula.broker.__path__, "nebula.broker.")]
    classes = dict.fromkeys(owner for module in modules for _name, owner in getmembers(module, isclass))
    return [each for owner in classes if owner.__module__.startswith("nebula.") for each in declared_operations(owner)]


def operations_by_name(kind: str) -> dict[str, AdminOperation]:
    return {each.name: each for each in all_operations() if each.kind == kind}


def response_type(operation: AdminOperation) -> Any:
    return get_type_hints(operation.run)["return"]


def report_paths() -> str:
    """The text of `nebula/operations/report_paths.py`. The constant for `tier/topics/` is `TIER_TOPICS_PREFIX`."""
    sources = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "nebula").rglob("*.py"))
    used = set(re.findall(r"report_paths\.([A-Z_]+)\b", sources))
    imported, classes, paths = {"nebula.broker.admin.responses.lists": {"ResponseTime"}}, "", ""
    for name, report in sorted((operations_by_name("page") | operations_by_name("report")).items()):
        constant = re.sub(r"\W", "_", name).upper() + "PREFIX" * name.endswith("/")
        if constant not in used:
            continue
        response = response_type(report)
        for part in (each for each in get_args(response) or [response] if each.__module__ != "builtins"):
            imported.setdefault(part.__module__, set()).add(part.__name__)
        annotation = re.sub(r"\w+\.", "", str(response)) if get_args(response) else response.__name__
        if report.kind == "page" and name in TIMED_PAGES:
            annotation = annotation.removesuffix("Response") + "Report"
            classes += f"\n    class {annotation}({response.__name__}, ResponseTime): ...\n"
        paths += f'{constant}: ReportPath[{annotation}] = ReportPath("{name}")\n'
    imports = (f"    from {module} import {', '.join(sorted(names))}" for module, names in sorted(imported.items()))
    return HEAD.format(imports="\n".join(imports), classes=classes) + paths
