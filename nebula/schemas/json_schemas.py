"""JSON Schema: the library jsonschema says what is valid. The rules of compatibility give the verdicts and the names of Confluent's.

A reader can read what a writer has written if its schema allows all that the writer's allows. There is one exception: a property that
is required and has a default may be missing. Nothing is fetched from anywhere: `$ref` finds only the schema's own parts and references.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from fractions import Fraction
from functools import cached_property
from typing import Any
from urllib.parse import urljoin

from jsonschema import Draft7Validator, SchemaError
from jsonschema.validators import validator_for
from referencing import Registry, Resource
from referencing.exceptions import Unresolvable
from referencing.jsonschema import DRAFT7, specification_with

from nebula.schemas import compact_json, read_json

TYPES = {type(None): "null", bool: "boolean", int: "integer", float: "number", str: "string", list: "array", dict: "object"}  # fmt: skip
BOUNDS = {
    "string": ("maxLength", "minLength"), "array": ("maxItems", "minItems"), "object": ("maxProperties", "minProperties"),
    **dict.fromkeys(("number", "integer"), ("maximum", "minimum", "exclusiveMaximum", "exclusiveMinimum")),
}  # fmt: skip
FIXED = {
    "string": ("pattern",), "array": ("uniqueItems", "contains", "minContains", "maxContains", "unevaluatedItems"),
    "object": ("propertyNames", "unevaluatedProperties"),
}  # fmt: skip
"""Keywords that a reader may drop, and neither add nor change. So it is with CONDITIONS, for all types."""
CONDITIONS = ("if", "then", "else")
DEPENDENCIES = ("dependencies", "dependentRequired", "dependentSchemas")
DEMANDING = {
    "type", "enum", "const", "not", "multipleOf", "properties", "patternProperties", "additionalProperties", "required", "items",
    "prefixItems", "additionalItems", *CONDITIONS, *DEPENDENCIES,
    *(word for words in (*BOUNDS.values(), *FIXED.values()) for word in words),
}  # fmt: skip
MAX_REPORTED_DIFFERENCES = 20
JsonIncompatibility = tuple[str, str]
"""Its kind, and its path."""


class Subschema:
    """A schema or a part of one: a choice between `branches`, or all of `parts`, or else plain keywords."""

    def __init__(
        self, said: Any, resolver: Any, known: dict[int, Subschema], branches: Sequence[Subschema] = ()
    ) -> None:
        self.nothing = said is False
        self.words: dict[str, Any] = said if isinstance(said, dict) else {}
        self.branches = branches
        self._resolver, self._known = resolver, known

    def child(self, said: Any, resolver: Any = None) -> Subschema:
        """A schema that stands in this one. It is the same object each time, so that circles are noticed."""
        if id(said) not in self._known:
            if resolver is None and isinstance(said, dict):
                resolver = self._resolver.in_subresource(DRAFT7.create_resource(said))
            self._known[id(said)] = Subschema(said, resolver, self._known)
        return self._known[id(said)]

    @cached_property
    def parts(self) -> list[Subschema]:
        """What a value must satisfy, each by itself; nothing if these are plain keywords."""
        words = self.words
        found = [self.child(each) for each in words.get("allOf", ())]
        if "$ref" in words:
            target = self._resolver.lookup(words["$ref"])
            found.append(self.child(target.contents, target.resolver))
        for choice in (words[word] for word in ("anyOf", "oneOf") if word in words):
            found.append(Subschema(True, None, self._known, [self.child(each) for each in choice]))
        plain = {word: said for word, said in words.items() if word in DEMANDING}
        if isinstance(plain.get("type"), list):
            each_type = [Subschema(plain | {"type": each}, self._resolver, self._known) for each in plain["type"]]
            return [Subschema(True, None, self._known, each_type), *found]
        return [Subschema(plain, self._resolver, self._known), *found] if plain and found else found

    @property
    def anything(self) -> bool:
        return not (self.nothing or self.branches or self.parts or DEMANDING & self.words.keys())

    @property
    def values(self) -> list[Any] | None:
        """The only ones that it allows, if it lists them."""
        return [self.words["const"]] if "const" in self.words else self.words.get("enum")

    @property
    def types(self) -> set[str]:
        if "type" in self.words:
            return {self.words["type"]}
        return set(TYPES.values()) if self.values is None else {TYPES[type(each)] for each in self.values}

    def unnamed(self, name: str) -> Subschema:
        """What a property must be that `properties` does not name."""
        fitting = (
            said for pattern, said in self.words.get("patternProperties", {}).items() if re.search(pattern, name)
        )
        return self.child(next(fitting, self.words.get("additionalProperties", True)))

    @property
    def items(self) -> tuple[list[Subschema], Subschema]:
        """What the first items of an array must be, and what all others."""
        first, rest = self.words.get("prefixItems", ()), self.words.get("items", True)
        if isinstance(rest, list):
            first, rest = rest, self.words.get("additionalItems", True)
        return [self.child(each) for each in first], self.child(rest)


class SchemaComparison:
    """Finds what a writer's schema allows and a reader's does not."""

    def __init__(self) -> None:
        self._found: dict[tuple[Subschema, Subschema], list[JsonIncompatibility]] = {}

    def troubles(self, writer: Subschema, reader: Subschema, path: str = "") -> list[JsonIncompatibility]:
        pair = writer, reader
        if pair not in self._found:
            self._found[pair] = []  # a schema that contains itself is judged by its other parts
            self._found[pair] = list(dict.fromkeys(self._combined(writer, reader)))[:MAX_REPORTED_DIFFERENCES]
        return [(kind, path + below) for kind, below in self._found[pair]]

    def _combined(self, writer: Subschema, reader: Subschema) -> Iterator[JsonIncompatibility]:
        if writer.nothing or reader.anything:
            return
        if reader.parts:
            for part in reader.parts:
                yield from self.troubles(writer, part)
        elif writer.parts:
            yield from min((self.troubles(part, reader) for part in writer.parts), key=_weight)
        elif writer.branches:
            for branch in writer.branches:
                for kind, path in self.troubles(branch, reader):
                    yield "SUM_TYPE_NARROWED" if (kind, path) == ("TYPE_CHANGED", "") else kind, path
        elif reader.branches:
            yield from min((self.troubles(writer, branch) for branch in reader.branches), key=_weight)
        else:
            yield from self._plain(writer, reader)

    def _plain(self, writer: Subschema, reader: Subschema) -> Iterator[JsonIncompatibility]:
        old, new, types = writer.words, reader.words, writer.types
        if reader.nothing or not types <= reader.types | ({"integer"} if "number" in reader.types else set()):
            yield "TYPE_NARROWED" if (types, reader.types) == ({"number"}, {"integer"}) else "TYPE_CHANGED", ""
            return
        if reader.values is not None:
            allowed = {compact_json(each, True) for each in reader.values}
            if writer.values is None or not allowed >= {compact_json(each, True) for each in writer.values}:
                yield "ENUM_ARRAY_NARROWED", "/enum"
        if "not" in new and ("not" not in old or self.troubles(reader.child(new["not"]), writer.child(old["not"]))):
            yield "NOT_TYPE_EXTENDED", "/not"
        yield from _limits(old, new, types)
        if "object" in types:
            yield from self._properties(writer, reader)
            yield from self._dependencies(writer, reader)
        if "array" in types:
            (old_first, old_rest), (new_first, new_rest) = writer.items, reader.items
            for at in range(max(len(old_first), len(new_first))):
                written, read = (old_first[at:] or [old_rest])[0], (new_first[at:] or [new_rest])[0]
                yield from self._member("ITEM", written, read, at < len(old_first), at < len(new_first), f"/items/{at}")
            yield from self._rest("ITEMS", old_rest, new_rest, "/items")

    def _properties(self, writer: Subschema, reader: Subschema) -> Iterator[JsonIncompatibility]:
        old, new = writer.words.get("properties", {}), reader.words.get("properties", {})
        for name in old | new:
            written = writer.child(old[name]) if name in old else writer.unnamed(name)
            read = reader.child(new[name]) if name in new else reader.unnamed(name)
            yield from self._member("PROPERTY", written, read, name in old, name in new, f"/properties/{name}")
        for name in sorted({*reader.words.get("required", ())} - {*writer.words.get("required", ())}):
            if "default" not in reader.child(new.get(name, True)).words:
                added = name in new and name not in old and not writer.unnamed(name).anything
                kind = "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL" if added else "REQUIRED_ATTRIBUTE_ADDED"
                yield kind, f"/required/{name}"
        old_rest, new_rest = (each.child(each.words.get("additionalProperties", True)) for each in (writer, reader))
        old, new = writer.words.get("patternProperties", {}), reader.words.get("patternProperties", {})
        for pattern in old | new:
            written = writer.child(old[pattern]) if pattern in old else old_rest
            read = reader.child(new[pattern]) if pattern in new else new_rest
            yield from self.troubles(written, read, f"/patternProperties/{pattern}")
        yield from self._rest("PROPERTIES", old_rest, new_rest, "/additionalProperties")

    def _member(
        self, what: str, written: Subschema, read: Subschema, was: bool, stays: bool, path: str
    ) -> list[JsonIncompatibility]:
        """One property or item. `was`, `stays`: does the writer name it, and does the reader?"""
        found = self.troubles(written, read, path)
        if not found or (was and stays):
            return found
        if was:
            how = "REMOVED_FROM_CLOSED" if read.nothing else "REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN"
        else:
            how = "ADDED_TO_OPEN" if written.anything else "ADDED_NOT_COVERED_BY_PARTIALLY_OPEN"
        return [(f"{what}_{how}_CONTENT_MODEL", path)]

    def _rest(self, what: str, written: Subschema, read: Subschema, path: str) -> list[JsonIncompatibility]:
        """The properties or items that neither names."""
        found = self.troubles(written, read, path)
        if found and (read.nothing or written.anything):
            return [(f"ADDITIONAL_{what}_{'REMOVED' if read.nothing else 'NARROWED'}", path)]
        return found

    def _dependencies(self, writer: Subschema, reader: Subschema) -> Iterator[JsonIncompatibility]:
        for word in DEPENDENCIES:
            for name, needs in reader.words.get(word, {}).items():
                before, path = writer.words.get(word, {}).get(name), f"/{word}/{name}"
                if isinstance(needs, list):
                    if not {*needs} <= {*(before if isinstance(before, list) else ())}:
                        yield "DEPENDENCY_ARRAY_ADDED" if before is None else "DEPENDENCY_ARRAY_EXTENDED", path
                elif isinstance(before, dict | bool):
                    yield from self.troubles(writer.child(before), reader.child(needs), path)
                else:
                    yield "DEPENDENCY_SCHEMA_ADDED", path


def _weight(troubles: list[JsonIncompatibility]) -> tuple[bool, int]:
    """Of several ways that fail, people want to hear of the one that has the right type."""
    return ("TYPE_CHANGED", "") in troubles, len(troubles)


def _limits(old: dict[str, Any], new: dict[str, Any], types: set[str]) -> Iterator[JsonIncompatibility]:
    """Keywords whose values are no schemas."""
    words = [word for kind in sorted(types) for word in (*BOUNDS.get(kind, ()), *FIXED.get(kind, ()))]
    for word in (*words, *CONDITIONS, *(["multipleOf"] if types & {"number", "integer"} else [])):
        before, now, how = old.get(word), new.get(word), "CHANGED"
        if now is None or now == before or (now is False and word.startswith(("unique", "exclusive"))):
            continue
        if before is None:
            how = "ADDED"
        elif word == "multipleOf":
            how = "CHANGED" if Fraction(str(before)) % Fraction(str(now)) else ""
        elif "max" in word.lower():
            how = "DECREASED" if now < before or now is True else ""
        elif "min" in word.lower():
            how = "INCREASED" if now > before else ""
        if how:
            yield f"{re.sub('(?=[A-Z])', '_', word).upper()}_{how}", f"/{word}"


class JsonSchema:
    def __init__(self, text: str, imports: Sequence[tuple[str, str]]) -> None:
        self.definition = read_json(text)
        """The schema as JSON."""
        root = _resource(self.definition)
        base, registry = root.id() or "", Registry[Any]()
        for name, each in imports:
            resource = _resource(read_json(each))
            registry = registry.with_resources([(name, resource), (urljoin(base, name), resource)])
        resolver = registry.with_resource(base, root).crawl().resolver(base)
        _follow_references(root, resolver)
        self._root = Subschema(True, resolver, {}).child(self.definition, resolver)

    def canonical(self, normalize: bool) -> str:
        return compact_json(self.definition, normalize)

    stored = canonical

    def cannot_read(self, writer: JsonSchema) -> list[tuple[str, str]]:
        found = SchemaComparison().troubles(writer._root, self._root, "#")
        return [
            (kind, f"The reader refuses at {path} what the writer allows{HINTS.get(kind, '')}") for kind, path in found
        ]

    def decode(self, payload: bytes) -> Any:
        return json.loads(payload)


parse = JsonSchema
HINTS = {
    "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL": ': without "additionalProperties": false it may have written anything there',
}  # fmt: skip


def _resource(said: Any) -> Resource[Any]:
    """:raises ValueError: it is no valid schema of its draft, which is the seventh unless it says so."""
    if not isinstance(said, dict | bool):
        raise ValueError("it is no JSON object")
    draft = validator_for(said, Draft7Validator)
    try:
        # Patterns are of JavaScript, and Python does not know all of them.
        draft.check_schema(said, format_checker=None)
    except SchemaError as wrong:
        raise ValueError(f"{wrong.message} at {wrong.json_path}") from None
    return specification_with(draft.META_SCHEMA["$schema"], DRAFT7).create_resource(said)


def _follow_references(resource: Resource[Any], resolver: Any) -> None:
    """:raises ValueError: a `$ref` leads to no schema."""
    target = resource.contents.get("$ref") if isinstance(resource.contents, dict) else None
    try:
        if target is not None and not isinstance(resolver.lookup(target).contents, dict | bool):
            raise Unresolvable(target)
    except Unresolvable:
        raise ValueError(f"$ref {target!r} is neither a part of it nor among its references") from None
    for each in resource.subresources():
        if isinstance(each.contents, dict):
            _follow_references(each, resolver.in_subresource(each))
