"""Compiles the function that reads a dataclass's fields from a mapping and calls its constructor.

A loop over the fields and a call with keywords would take twice as long as parsing the JSON. For a class with the
fields `sku: str` and `count: int = 1`, the function's core is:

    [kept_v1, read_v1, kept_v2, read_v2] = self.field_readers or self.add_field_readers()
    if type(v1 := plain.get('sku', MISSING)) not in kept_v1:
        if v1 is not MISSING:
            v1 = read_v1(v1, (path, '.sku'), reading)
        else:
            is_complete = False
    if type(v2 := plain.get('count', MISSING)) not in kept_v2:
        if v2 is not MISSING:
            v2 = read_v2(v2, (path, '.count'), reading)
        else:
            v2 = default_v2
    instance = cls(v1, v2) if is_complete else cls(**self.keywords({'sku': v1, 'count': v2}, path))

`self` is an `instances.DataclassReader`, which knows the fields' types. The source depends only on the class.
"""

from annotationlib import Format
from collections.abc import Callable, Mapping
from dataclasses import MISSING, fields
from functools import lru_cache
from inspect import Parameter, isfunction, signature
from typing import Any

from nebula.client.serialization.pydantic_models import CACHED_CLASSES, is_pydantic_dataclass
from nebula.records.branches import BRANCH_KEY
from nebula.wire.source import FunctionSource


@lru_cache(maxsize=CACHED_CLASSES)
def compile_read(cls: Any) -> Callable[..., Any]:
    """The method `read` of the readers of a dataclass."""
    source, parameters = FunctionSource("self, plain, path, reading"), named_parameters(cls)
    source.names |= {"cls": cls, "Mapping": Mapping, "MISSING": MISSING}
    variables = {each.name: source.fresh() for each in fields(cls) if each.init}
    with source.block("if type(plain) is not dict and not isinstance(plain, Mapping)"):
        source.line("raise self.wrong_type(plain, path)")
    with source.block(f"if {BRANCH_KEY!r} in plain"):
        source.line("self.refuse_other_branch(plain, path)")
    readers = ", ".join(f"kept_{each}, read_{each}" for each in variables.values())
    source.line(f"[{readers}] = self.field_readers or self.add_field_readers()")
    source.line(f"is_complete = {not is_pydantic_dataclass(cls)}")  # `keywords` prepares the arguments for pydantic
    for name, variable in variables.items():
        _read_field(source, name, variable, parameters[name].default if name in parameters else Parameter.empty)
    with source.block("try"):
        incomplete = f"cls(**self.keywords({_dict_display(variables)}, path))"
        source.line(f"instance = cls({_arguments(variables, parameters)}) if is_complete else {incomplete}")
    with source.block("except TypeError as error"):
        source.line("raise self.mismatch(error, path) from None")
    for name in (each.name for each in fields(cls) if not each.init):
        with source.block(f"if {name!r} in plain"):
            source.line(f"self.assign(instance, {name!r}, plain[{name!r}], path, reading)")
    source.line("return instance")
    return source.compile(cls.__name__)


def _read_field(source: FunctionSource, name: str, variable: str, default: Any) -> None:
    source.names[f"default_{variable}"] = default
    with source.block(f"if type({variable} := plain.get({name!r}, MISSING)) not in kept_{variable}"):
        with source.block(f"if {variable} is not MISSING"):
            source.line(f"{variable} = read_{variable}({variable}, (path, {f'.{name}'!r}), reading)")
        with source.block("else"):
            source.line("is_complete = False" if default is Parameter.empty else f"{variable} = default_{variable}")


def _arguments(variables: dict[str, str], parameters: dict[str, Parameter]) -> str:
    """The arguments of the constructor: by position as far as its parameters are the fields, and then by name."""
    arguments, others = [], dict(variables)
    for name, parameter in zip(variables, parameters.values(), strict=False):
        if name != parameter.name or parameter.kind is Parameter.KEYWORD_ONLY:
            break
        arguments.append(others.pop(name))
    return ", ".join([*arguments, f"**{_dict_display(others)}"] if others else arguments)


def _dict_display(variables: dict[str, str]) -> str:
    return f"{{{', '.join(f'{name!r}: {variable}' for name, variable in variables.items())}}}"


def named_parameters(cls: Any) -> dict[str, Parameter]:
    """The parameters of a class's `__init__`, without `self`.
    Empty if any code could tell a position from a keyword, or a default from an omitted argument."""
    if type(cls).__call__ is not type.__call__ or cls.__new__ is not object.__new__ or not isfunction(cls.__init__):
        return {}
    declared = signature(cls.__init__, follow_wrapped=False, annotation_format=Format.FORWARDREF)
    parameters = list(declared.parameters.values())[1:]
    is_named = all(each.kind in (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY) for each in parameters)
    return {each.name: each for each in parameters} if is_named else {}
