"""Metadata and rules, which Confluent calls a data contract.
The registry stores them for clients, and does not execute rules.

Confluent reads them into sorted, typed objects. `normal_metadata` and `normal_rules` give the JSON that it writes back.
"""

import json
from collections.abc import Iterator
from typing import Any

VERSION = "confluent:version"
"""The property that repeats a schema's version, so that an unchanged schema can be a new version with a new id."""
RESERVED = "confluent:reserved"
"""The property that lists names which no field may have, separated by commas."""
RULE_LISTS = ("migrationRules", "domainRules", "encodingRules")
RULE_ATTRIBUTES = ("name", "doc", "kind", "mode", "type", "tags", "params", "expr", "onSuccess", "onFailure")
"""The attributes of a rule, in the order in which they are hashed into a GUID."""
RULE_DEFAULTS = {"kind": "TRANSFORM", "mode": "WRITEREAD", "disabled": False}


def normal_metadata(source: Any) -> dict[str, Any]:
    """Normalize a schema's metadata. :raises ValueError: it is malformed."""
    source = _as_object(source, "metadata")
    found = {
        "tags": {path: _names(each, "tags") for path, each in sorted(_as_object(source.get("tags"), "tags").items())},
        "properties": _as_string_map(source.get("properties"), "properties"),
        "sensitive": _names(source.get("sensitive"), "sensitive"),
    }
    return {name: each for name, each in found.items() if each}


def normal_rules(source: Any) -> dict[str, Any]:
    """Normalize a schema's rule set. :raises ValueError: it is malformed."""
    found = {name: each for name, each in _as_object(source, "ruleSet").items() if each}
    if not found.keys() <= {*RULE_LISTS, "enableAt"}:
        raise ValueError(f"`ruleSet` may have {', '.join(RULE_LISTS)} and enableAt")
    for name in found.keys() & RULE_LISTS:
        if not isinstance(found[name], list):
            raise ValueError(f"`{name}` must be a list of rules")
        found[name] = [_normal_rule(_as_object(each, "a rule")) for each in found[name]]
    return found


NORMAL_FORMS = {"metadata": normal_metadata, "ruleSet": normal_rules}


def _normal_rule(source: dict[str, Any]) -> dict[str, Any]:
    rule = source | {
        "tags": _names(source.get("tags"), "tags"),
        "params": _as_string_map(source.get("params"), "params"),
    }
    rule = {name: each for name, each in rule.items() if each}
    if not all(isinstance(rule.get(name, ""), str) for name in RULE_ATTRIBUTES if name not in ("tags", "params")):
        raise ValueError("the attributes of a rule must be strings")
    return rule | {name: each for name, each in RULE_DEFAULTS.items() if name not in rule}


def _as_object(source: Any, name: str) -> dict[str, Any]:
    if source is not None and not isinstance(source, dict):
        raise ValueError(f"`{name}` must be an object")
    return source or {}


def _as_string_map(source: Any, name: str) -> dict[str, str]:
    pairs = sorted(_as_object(source, name).items())
    return {key: each if isinstance(each, str) else json.dumps(each) for key, each in pairs if each is not None}


def _names(source: Any, name: str) -> list[str]:
    if source is not None and not (isinstance(source, list) and all(isinstance(each, str) for each in source)):
        raise ValueError(f"`{name}` must be a list of strings")
    return sorted(set(source or ()))


def hashed_texts(part: str, source: Any) -> Iterator[str]:
    """The texts of `metadata` or `ruleSet` that enter a schema's GUID, in Confluent's order."""
    yield "\1"
    normal = _normal_form(part, source)
    if isinstance(normal, str):
        yield normal
        return
    if part == "metadata":
        yield from _flatten(list(normal.values()))
    for rule in (rule for name in RULE_LISTS for rule in normal.get(name, ())):
        yield from _flatten([rule.get(name, "") for name in RULE_ATTRIBUTES])
        yield "\1" if rule["disabled"] else ""


def _flatten(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    else:
        for each in value.items() if isinstance(value, dict) else value:
            yield from _flatten(each)


def property_of(content: dict[str, Any], name: object) -> Any:
    """A property in a schema's metadata; None if it has none."""
    return (content.get("metadata", {}).get("properties") or {}).get(str(name))


def reserved_names(content: dict[str, Any]) -> set[str]:
    return {each.strip() for each in str(property_of(content, RESERVED) or "").split(",")} - {""}


def with_version(content: dict[str, Any], version: int | None) -> dict[str, Any]:
    """A copy of a schema whose metadata has this version; None removes the version."""
    metadata = content.get("metadata", {})
    properties = (metadata.get("properties") or {}) | {VERSION: None if version is None else str(version)}
    metadata = metadata | {"properties": {name: each for name, each in sorted(properties.items()) if each is not None}}
    found = content | {"metadata": {name: each for name, each in metadata.items() if each}}
    return {name: each for name, each in found.items() if each}


def has_contract_of(stored: dict[str, Any], wanted: dict[str, Any]) -> bool:
    """Whether a stored schema has the metadata and rules that a request names.
    A request need not know the stored version."""
    if property_of(wanted, VERSION) is None:
        stored = with_version(stored, None)
    return all(
        _normal_form(part, stored.get(part)) == _normal_form(part, wanted[part])
        for part in NORMAL_FORMS
        if part in wanted
    )


def _normal_form(part: str, source: Any) -> Any:
    try:
        return NORMAL_FORMS[part](source)
    except ValueError:  # release 0.2.0 stored any object
        return json.dumps(source, sort_keys=True)


def configured(content: dict[str, Any], config: dict[str, Any]) -> dict[str, Any]:
    """Merge a subject's default metadata and rules, the schema's own, and the overrides, in rising precedence."""
    found = dict(content)
    for part, normal in NORMAL_FORMS.items():
        name = part[0].upper() + part[1:]
        if config.get(f"default{name}") or config.get(f"override{name}"):
            merged: dict[str, Any] = {}
            for layer in map(normal, (config.get(f"default{name}"), content.get(part), config.get(f"override{name}"))):
                merged |= {key: _merge(merged[key], each) if key in merged else each for key, each in layer.items()}
            found[part] = normal(merged)
    return found


def _merge(lower: Any, upper: Any) -> Any:
    """Merge two maps, two lists of names, or two lists of rules. A rule replaces one of the same name."""
    if isinstance(lower, dict) and isinstance(upper, dict):
        return lower | upper
    if not isinstance(lower, list) or not isinstance(upper, list):
        return upper
    replaced = [each.get("name") for each in upper if isinstance(each, dict)]
    return [each for each in lower if not isinstance(each, dict) or each.get("name") not in replaced] + upper
