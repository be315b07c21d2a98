"""Signatures that show every argument, for the manual and for the list of public names."""

import re
from collections.abc import Callable
from inspect import Parameter, Signature, signature
from typing import Any

from nebula.client import Consume, NebulaClient, Settings, options

DEFAULTS_FROM: dict[str, Callable[..., Any]] = {
    "SettingArguments": Settings,
    "ConsumeArguments": Consume,
    "JobArguments": NebulaClient.run,
}
"""The callable that has the defaults for each `TypedDict` of `nebula.client.options`."""
OWN_DEFAULTS = {("JobArguments", "give_up_on"): (), ("SettingArguments", "host"): None}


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
