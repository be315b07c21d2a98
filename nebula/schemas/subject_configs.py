"""The configs and modes of subjects: their fields, and the values that each takes."""

from collections.abc import Mapping
from typing import Any

from nebula.schemas import RegistryRefusal
from nebula.schemas.contracts import (
    NORMAL_FORMS,
)

LEVELS = (
    "NONE",
    *(f"{direction}{scope}" for direction in ("BACKWARD", "FORWARD", "FULL") for scope in ("", "_TRANSITIVE")),
)
MODES = ("READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT")
CONFIGS = {
    "compatibility": str, "compatibilityGroup": str, "compatibilityPolicy": str, "alias": str, "aliasForDeks": str,
    "normalize": bool, "validateFields": bool, "validateNewSchemas": bool, "validateRules": bool,
    "defaultMetadata": dict, "overrideMetadata": dict, "defaultRuleSet": dict, "overrideRuleSet": dict,
}  # fmt: skip
JSON_TYPES = {str: "a string", bool: "true or false", dict: "an object"}
CHOICES = {"compatibility": LEVELS, "compatibilityPolicy": ("STRICT", "LENIENT")}
RECORD_KEYS = ("subject", "ts", "offset")
"""The fields of a config or mode record that are not part of the setting."""
MAX_CONFIG_LENGTH = 20_000
"""The maximum length of one subject's config as JSON, in characters."""
USUAL: Mapping[str, dict[str, Any]] = {"CONFIG": {"compatibilityLevel": "BACKWARD"}, "MODE": {"mode": "READWRITE"}}
"""The default config and mode."""


def without_record_keys(config: dict[str, Any]) -> dict[str, Any]:
    """A config or a mode without `RECORD_KEYS` and without null values."""
    return {name: each for name, each in config.items() if each is not None and name not in RECORD_KEYS}


def checked_config_value(name: str, value: Any) -> Any:
    """A config as it is stored; None removes it. :raises RegistryRefusal: it is unknown, or its value is invalid."""
    if name not in CONFIGS:
        raise RegistryRefusal(42203, f"Invalid config {name[:100]}: this registry supports {', '.join(CONFIGS)}")
    if value is None:
        return None
    if name in CHOICES and str(value).upper() not in CHOICES[name]:
        what = "compatibility level" if name == "compatibility" else name
        raise RegistryRefusal(42203, f"Invalid {what}. Valid values are {', '.join(CHOICES[name]).lower()}")
    try:
        if not isinstance(value, CONFIGS[name]):
            raise ValueError(f"it must be {JSON_TYPES[CONFIGS[name]]}")
        if isinstance(value, dict):
            return NORMAL_FORMS["metadata" if name.endswith("Metadata") else "ruleSet"](value)
    except ValueError as error:
        raise RegistryRefusal(42203, f"Invalid config {name}: {error}") from None
    return str(value).upper() if name in CHOICES else value
