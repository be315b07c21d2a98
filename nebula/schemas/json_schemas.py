"""JSON Schema: a model of a schema's structure, and the rules of compatibility on it.

Confluent's registry compares structures, not sets of values. It sees `{"type": "string", "enum": [...]}` as an `allOf`
of a string and an enum, and refuses to compare a `const` with an `enum`. `Subschema` has the same structure, so a
change that Confluent refuses is refused here. Where Confluent overlooks a keyword (`required` for an undeclared
property, `patternProperties`, `propertyNames`, `contains`, `if`), the change is refused as well if old
values could fail.

Three compatible changes can still refuse an old value, as in Confluent: a property becomes required and has a default,
the branches of a `oneOf` come to overlap, and a definition changes that only `if`, `then` or `else` refer to.

Nothing is fetched: `$ref` finds only the schema's own parts and its references.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from decimal import Decimal
from fractions import Fraction
from functools import cached_property, lru_cache
from typing import Any, NamedTuple
from urllib.parse import unquote, urldefrag, urljoin

import regex

from nebula.records import json_text
from nebula.records.branches import BRANCH_KEY, BranchName
from nebula.schemas import jackson_json, read_json
from nebula.schemas.comparison import Incompatibility, SchemaComparison

DRAFTS = {"draft-04": 4, "draft-06": 6, "draft/2019-09": 2019, "draft/2020-12": 2020}
"""The draft that each substring of `$schema` selects. Any other schema is draft 7."""
METASCHEMA = re.compile(r"https?://json-schema\.org/")
KEYWORDS = {
    "string": ("maxLength", "minLength", "pattern", "format"),
    "number": ("maximum", "minimum", "exclusiveMaximum", "exclusiveMinimum", "multipleOf"),
    "array": ("items", "prefixItems", "additionalItems", "unevaluatedItems", "maxItems", "minItems", "uniqueItems",
              "contains", "maxContains", "minContains"),
    "object": ("properties", "patternProperties", "additionalProperties", "unevaluatedProperties", "required",
               "maxProperties",
               "minProperties", "propertyNames", "dependencies", "dependentRequired", "dependentSchemas"),
    "boolean": (), "null": (),
}  # fmt: skip
"""The keywords, by the type of value that they constrain."""
COMBINATORS = ("allOf", "anyOf", "oneOf")
CONDITIONS = ("if", "then", "else")
REFERENCES = ("$ref", "$dynamicRef", "$recursiveRef")
DEPENDENCIES = ("dependencies", "dependentRequired", "dependentSchemas")
FIRST_DRAFT = {
    **dict.fromkeys(("const", "contains", "propertyNames"), 6),
    **dict.fromkeys((*CONDITIONS, "readOnly", "writeOnly"), 7),
    **dict.fromkeys(("unevaluatedItems", "unevaluatedProperties", "maxContains", "minContains", "dependentRequired",
        "dependentSchemas",
                     "prefixItems", "$dynamicRef", "$recursiveRef"), 2019),
}  # fmt: skip
"""Earlier drafts ignore these keywords."""
ONE_SCHEMA = (
    "items",
    "additionalItems",
    "unevaluatedItems",
    "contains",
    "additionalProperties",
    "unevaluatedProperties",
    "propertyNames",
    "not",
    *CONDITIONS,
)
SCHEMA_LISTS = ("items", "prefixItems", *COMBINATORS)
SCHEMA_MAPS = ("properties", "patternProperties", "dependencies", "dependentSchemas")
COUNTS = (
    "maxLength",
    "minLength",
    "maxItems",
    "minItems",
    "maxProperties",
    "minProperties",
    "maxContains",
    "minContains",
)
BOUNDS = ("maximum", "minimum", "exclusiveMaximum", "exclusiveMinimum")
VALUE_TYPES: dict[str, tuple[type, ...]] = {
    **dict.fromkeys(ONE_SCHEMA, (dict, bool)), **dict.fromkeys((*SCHEMA_LISTS, "enum", "required"), (list,)),
    **dict.fromkeys((*SCHEMA_MAPS, *DEPENDENCIES), (dict,)), **dict.fromkeys((*BOUNDS, "multipleOf"), (int, Decimal)),
    **dict.fromkeys(("title", "description", "pattern", "format", *REFERENCES), (str,)),
    **dict.fromkeys(COUNTS, (int,)),
    **dict.fromkeys(("uniqueItems", "readOnly", "writeOnly"), (bool,)), "items": (dict, bool, list),
    "type": (str, list),
}  # fmt: skip
TYPE_NAMES = {
    dict: "an object",
    list: "an array",
    str: "a string",
    bool: "a boolean",
    int: "an integer",
    Decimal: "a number",
}
HINTS = {
    "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL": (
        ': without "additionalProperties": false, the writer may have written any value there'
    ),
}


class JsonSchema:
    kind = "JSON"

    def __init__(self, text: str, imports: Sequence[tuple[str, str]]) -> None:
        self.definition = read_json(text)
        """The schema as JSON."""
        if not isinstance(self.definition, dict | bool):
            raise ValueError("it is not a JSON object")
        self._exact = read_json(text, Decimal)
        self._imports = imports

    @cached_property
    def _root(self) -> Located:
        index = SchemaIndex()
        root = index.add("", self._exact, 7)
        for name, text in self._imports:
            index.add(name, read_json(text, Decimal), root.draft, urljoin(root.base, name))
        return root

    def stored(self, normalize: bool) -> str:
        return jackson_json(self._exact, str, normalize)

    def canonical(self, normalize: bool) -> str:
        return jackson_json(self._exact, _shortest, normalize)

    def validate(self) -> None:
        """Check the subschemas that a validator would use. Unused definitions are exempt."""
        pending = [(self._root, "#")]
        seen: set[int] = set()
        while pending:
            schema, path = pending.pop()
            if id(schema.json) not in seen:
                seen.add(id(schema.json))
                _check_keywords(schema, path)
                pending += [(schema.child(each), f"{path}/{at}") for at, each in _subschemas(schema.keywords)]
                for target in (schema.keywords[word] for word in REFERENCES if word in schema.keywords):
                    if (found := schema.lookup(target)) is not None:
                        pending.append((found, target))
                    elif not METASCHEMA.match(target):
                        raise ValueError(f"$ref {target!r} is neither a part of it nor among its references")

    def field_names(self) -> set[str]:
        return set(self._root.keywords.get("properties", ()))

    def cannot_read(self, writer: JsonSchema, lenient: bool = False) -> list[tuple[str, str]]:
        """:param lenient: an optional property may be added to an object that allows any others."""
        found = JsonComparison(lenient).compare(writer._root.subschema(), self._root.subschema(), "#")
        return [
            (kind, f"The reader rejects values at {path} that the writer allows{HINTS.get(kind, '')}")
            for kind, path in found
        ]

    def type_name(self, payload: bytes) -> str:
        return str(self._root.keywords.get("title", ""))

    def decode(self, payload: bytes) -> Any:
        value = json_text.loads(payload.decode("utf-8-sig"))
        if self._event_types and isinstance(value, dict) and value.get(BRANCH_KEY) in self._event_types:
            value[BRANCH_KEY] = BranchName(value[BRANCH_KEY]).among(self._event_types)
        return value

    @cached_property
    def _event_types(self) -> list[str]:
        """The titles of the members of a top-level union, by which a record can name its type."""
        members = self.definition.get("anyOf") if isinstance(self.definition, dict) else None
        titles = (each.get("title") for each in members if isinstance(each, dict)) if isinstance(members, list) else ()
        return [each for each in titles if isinstance(each, str)]


parse = JsonSchema


def _shortest(number: Decimal) -> str:
    """One text for all spellings of a number with a fraction or an exponent."""
    return repr(float(number)) if json_text.fits_double(str(number)) else str(number)


# ── references ──────────────────────────────────────────────────────────────────────────────────────────────────────


class SchemaIndex:
    """The parts of one schema and of its references that have a URI.

    The library `referencing` fails on schemas that Confluent accepts, such as `$id` with a fragment in draft 2020-12.
    """

    def __init__(self) -> None:
        self.by_uri: dict[str, Located] = {}
        self.subschemas: dict[int, Subschema] = {}
        """The subschemas, by the identity of their JSON, so that a comparison detects cycles."""

    def add(self, uri: str, document: Any, draft: int, *other_uris: str) -> Located:
        """Index a document. :param draft: applies unless the document names one."""
        if isinstance(document, dict) and isinstance(document.get("$schema"), str):
            draft = next((number for name, number in DRAFTS.items() if name in document["$schema"]), 7)
        root = Located(None, uri, draft, self).child(document)
        for each in (uri, root.base, *other_uris):
            self.by_uri.setdefault(each, root)
        self._add_parts(root)
        return root

    def _add_parts(self, schema: Located) -> None:
        if not isinstance(schema.json, dict):
            return
        self.by_uri.setdefault(schema.base, schema)
        for anchor in (schema.json.get("$anchor"), schema.json.get("$dynamicAnchor"), urldefrag(schema.id)[1]):
            if anchor and isinstance(anchor, str) and not anchor.startswith("/"):
                self.by_uri.setdefault(f"{schema.base}#{anchor}", schema)
        for _at, each in _subschemas(schema.json, ("definitions", "$defs")):
            self._add_parts(schema.child(each))


class Located(NamedTuple):
    """The JSON of a subschema, with all that its references depend on."""

    json: Any
    base: str
    draft: int
    known: SchemaIndex

    @property
    def id(self) -> str:
        found = self.json.get("id" if self.draft == 4 else "$id") if isinstance(self.json, dict) else None
        return found if isinstance(found, str) else ""

    @property
    def keywords(self) -> dict[str, Any]:
        """The keywords that its draft gives a meaning."""
        if not isinstance(self.json, dict):
            return {}
        if "$ref" in self.json and self.draft < 2019:
            return {"$ref": self.json["$ref"]}
        return {word: each for word, each in self.json.items() if FIRST_DRAFT.get(word, 0) <= self.draft}

    def child(self, part: Any) -> Located:
        found = self._replace(json=part)
        return found._replace(base=self._absolute(found.id)[0]) if found.id else found

    def lookup(self, reference: str) -> Located | None:
        """The subschema that a reference names; None if there is none."""
        uri, fragment = self._absolute(reference)
        if fragment and not fragment.startswith("/"):
            return self.known.by_uri.get(f"{uri}#{fragment}")
        found = self.known.by_uri.get(uri) or self.known.by_uri.get(urldefrag(reference)[0])
        for step in unquote(fragment).split("/")[1:]:
            name = step.replace("~1", "/").replace("~0", "~")
            parts = found.json if found is not None else None
            parts = {str(at): each for at, each in enumerate(parts)} if isinstance(parts, list) else parts
            found = found.child(parts[name]) if found and isinstance(parts, dict) and name in parts else None
        return found if found is not None and isinstance(found.json, dict | bool) else None

    def _absolute(self, reference: str) -> tuple[str, str]:
        uri, _, fragment = reference.partition("#")
        return urljoin(self.base, uri) if uri else self.base, fragment

    def subschema(self) -> Subschema:
        if not isinstance(self.json, dict):
            return NOTHING if self.json is False else ANYTHING
        if id(self.json) not in self.known.subschemas:
            parts = list(_constraints(self))
            found = Subschema("allOf", self, {}, parts) if len(parts) > 1 else parts[0] if parts else ANYTHING
            self.known.subschemas[id(self.json)] = found
        return self.known.subschemas[id(self.json)]


def _subschemas(keywords: dict[str, Any], more_maps: tuple[str, ...] = ()) -> Iterator[tuple[str, Any]]:
    """The JSON of the direct subschemas, with their paths."""
    for word, value in keywords.items():
        if word in SCHEMA_LISTS and isinstance(value, list):
            yield from ((f"{word}/{at}", each) for at, each in enumerate(value))
        elif word in (*SCHEMA_MAPS, *more_maps) and isinstance(value, dict):
            lists_names = word == "dependencies"
            yield from (
                (f"{word}/{name}", each) for name, each in value.items() if not (lists_names and isinstance(each, list))
            )
        elif word in ONE_SCHEMA:
            yield word, value


# ── validation ──────────────────────────────────────────────────────────────────────────────────────────────────────


def _check_keywords(schema: Located, path: str) -> None:
    """:raises ValueError: a keyword has a value that no validator can use."""
    allows_boolean = schema.draft > 4 or path.endswith(("/additionalProperties", "/additionalItems"))
    if not isinstance(schema.json, dict) and not (allows_boolean and isinstance(schema.json, bool)):
        raise ValueError(f"{path} must be a schema")
    keywords = schema.keywords
    for word in ("$schema", "id" if schema.draft == 4 else "$id"):
        if not isinstance(keywords.get(word, ""), str):
            raise ValueError(f"{path}/{word} must be a string")
    for word, value in keywords.items():
        wanted = (bool,) if schema.draft == 4 and word.startswith("exclusiveM") else VALUE_TYPES.get(word)
        if word in COUNTS and schema.draft >= 2019 and isinstance(value, Decimal) and value == value.to_integral():
            continue
        if wanted is not None and type(value) not in wanted:
            raise ValueError(f"{path}/{word} must be {' or '.join(TYPE_NAMES[each] for each in wanted)}")
        if (word in COUNTS and value >= 1 << 31 and schema.draft < 2019) or (word == "multipleOf" and not value):
            raise ValueError(f"{path}/{word} must be {'less than 2147483648' if value else 'more than 0'}")
    types = keywords.get("type", [])
    if not all(each in (*KEYWORDS, "integer") for each in (types if isinstance(types, list) else [types])):
        raise ValueError(f"{path}/type must name some of {', '.join(KEYWORDS)} and integer")
    lists = [each for word in DEPENDENCIES for each in keywords.get(word, {}).values() if isinstance(each, list)]
    if not all(isinstance(name, str) for names in (keywords.get("required", ()), *lists) for name in names):
        raise ValueError(f"{path} must list required properties by their names")
    for pattern in (keywords.get("pattern", ""), *keywords.get("patternProperties", ())):
        try:
            # Dialects differ in their escapes, so only the structure is checked.
            regex.compile(re.sub(r"\\Q.*?(?:\\E|$)|\\[pPxu]\{[^}]*\}|\\[ceghkEGHRVXZz]|(\\.)", _known_escape, pattern))
        except regex.error as wrong:
            raise ValueError(f"the pattern {pattern!r} at {path} is not a valid regular expression: {wrong}") from None


def _known_escape(found: re.Match[str]) -> str:
    return found[1] or r"\w"


@lru_cache(maxsize=256)
def _compile_pattern(pattern: str) -> Any:
    return regex.compile(
        re.sub(r"\\Q(.*?)(?:\\E|$)|\\.", lambda found: re.escape(found[1]) if found[1] else found[0], pattern)
    )


# ── structure ───────────────────────────────────────────────────────────────────────────────────────────────────────


@dataclass(eq=False, repr=False)
class Subschema:
    """One constraint. `kind` is a key of KEYWORDS, a combinator, `enum`, `const`, `not`, `if`, `$ref`,
    `anything` or `nothing`."""

    kind: str
    location: Located
    keywords: dict[str, Any]
    parts: Sequence[Subschema] = ()
    """The subschemas of a combinator."""
    type: str = ""
    """The type that a value must have; empty if the keywords apply only to values that happen to have it."""

    def child(self, part: Any) -> Subschema:
        return self.location.child(part).subschema()

    @cached_property
    def resolved(self) -> Subschema:
        """The subschema at the end of a chain of references. A reference to nothing or to itself stays one."""
        found = self
        seen: set[Subschema] = set()
        while found.kind == "$ref" and found not in seen:
            seen.add(found)
            target = found.location.lookup(found.keywords["$ref"])
            found = found if target is None else target.subschema()
        return found

    @cached_property
    def properties(self) -> dict[str, Any]:
        """The JSON of the declared properties.
        `unevaluatedProperties` also allows those of subschemas for the same object."""
        declared = self._neighbours("properties") if "unevaluatedProperties" in self.keywords else []
        return {name: True for each in declared for name in each} | self.keywords.get("properties", {})

    @cached_property
    def patterns(self) -> dict[str, Any]:
        declared = self._neighbours("patternProperties") if "unevaluatedProperties" in self.keywords else []
        return {name: True for each in declared for name in each} | self.keywords.get("patternProperties", {})

    @cached_property
    def other_properties(self) -> Any:
        """The JSON of the subschema for properties that no name and no pattern declares."""
        if "unevaluatedProperties" in self.keywords and not self._neighbours("additionalProperties"):
            return self.keywords["unevaluatedProperties"]
        return self.keywords.get("additionalProperties", True)

    def matching(self, name: str) -> list[Subschema]:
        """The subschemas of the patterns that match a property's name."""
        return [self.child(each) for pattern, each in self.patterns.items() if _compile_pattern(pattern).search(name)]

    def _neighbours(self, word: str) -> list[Any]:
        """The values of a keyword here and in all subschemas that apply to the same value."""
        pending = [self.location]
        found: dict[int, dict[str, Any]] = {}
        while pending:
            location = pending.pop()
            if id(location.json) not in found:
                keywords = found[id(location.json)] = location.keywords
                in_place = {
                    each: keywords[each] for each in (*COMBINATORS, *CONDITIONS, *DEPENDENCIES) if each in keywords
                }
                pending += [location.child(each) for _at, each in _subschemas(in_place)]
                pending += filter(None, (location.lookup(keywords[each]) for each in REFERENCES if each in keywords))
        return [keywords[word] for keywords in found.values() if word in keywords]

    @cached_property
    def items(self) -> tuple[Any, list[Any] | None, Any]:
        """The JSON for all items or None, for the first items or None, and for the items behind those."""
        first = self.keywords.get("prefixItems")
        items = self.keywords.get("items")
        unevaluated = self.keywords.get("unevaluatedItems", True)
        if isinstance(items, list):
            return None, items, self.keywords.get("additionalItems", unevaluated)
        if first is not None or (self.location.draft >= 2019 and not isinstance(items, dict)):
            return None, first or [], unevaluated if items is None else items
        return items, None, self.keywords.get("additionalItems", True)


ANYTHING = Subschema("anything", Located(True, "", 7, SchemaIndex()), {})
NOTHING = Subschema("nothing", ANYTHING.location, {})


def _constraints(location: Located) -> Iterator[Subschema]:
    """The constraints that a value must all satisfy."""
    keywords = location.keywords
    for word in (word for word in REFERENCES if word in keywords):
        yield Subschema("$ref", location, {"$ref": keywords[word]})
    for word in (word for word in ("enum", "const", "not") if word in keywords):
        yield Subschema(word, location, keywords)
    if any(word in keywords for word in CONDITIONS):
        yield Subschema("if", location, keywords)
    for word in (word for word in COMBINATORS if word in keywords and (keywords[word] or word != "allOf")):
        distinct = {jackson_json(each, str, True): each for each in keywords[word]}
        yield Subschema(word, location, {}, [location.child(each).subschema() for each in distinct.values()])
    yield from _type_constraints(location, keywords)


def _type_constraints(location: Located, keywords: dict[str, Any]) -> Iterator[Subschema]:
    """Confluent reads drafts from 2019-09 on with another library,
    which keeps a list of types apart from their keywords."""
    listed = isinstance(keywords.get("type"), list)
    types = dict.fromkeys(keywords["type"] if listed else [keywords["type"]] if "type" in keywords else [])
    apart = listed and location.draft >= 2019
    typed = [
        Subschema("number" if each == "integer" else each, location, {} if apart else keywords, type=each)
        for each in types
    ]
    yield from [Subschema("anyOf", location, {}, typed)] if listed else typed
    covered = set() if apart else {each.kind for each in typed}
    for kind, words in KEYWORDS.items():
        if kind not in covered and any(
            word in keywords and (word != "format" or location.draft < 2019) for word in words
        ):
            yield Subschema(kind, location, keywords)


# ── compatibility ───────────────────────────────────────────────────────────────────────────────────────────────────


class JsonComparison(SchemaComparison[Subschema]):
    def __init__(self, lenient: bool) -> None:
        super().__init__()
        self._lenient = lenient

    def compare(self, writer: Subschema, reader: Subschema, path: str = "") -> list[Incompatibility]:
        return super().compare(writer.resolved, reader.resolved, path)

    def differences(self, writer: Subschema, reader: Subschema) -> Iterator[Incompatibility]:
        if writer is NOTHING or reader is ANYTHING:
            return
        if writer.kind in COMBINATORS and reader.kind in COMBINATORS:
            yield from self._combinators(writer, reader)
        elif reader.kind in COMBINATORS and (reader.kind != "allOf" or len(reader.parts) == 1):
            yield from _best([self.compare(writer, each) for each in reader.parts])
        elif writer.kind in COMBINATORS and (writer.kind == "allOf" or len(writer.parts) == 1):
            yield from _best([self.compare(each, reader) for each in writer.parts])
        elif writer.kind != reader.kind or (reader.type and not writer.type):
            yield "TYPE_CHANGED", ""
        elif reader.kind in KEYWORDS:
            yield from self._compare_typed(writer, reader)
        elif reader.kind == "not":
            if self.compare(reader.child(reader.keywords["not"]), writer.child(writer.keywords["not"])):
                yield "NOT_TYPE_EXTENDED", "/not"
        elif reader.kind == "if":
            yield from self._conditions(writer, reader)
        elif not _values(writer) <= _values(reader):
            yield (
                "ENUM_ARRAY_NARROWED" if _values(reader) < _values(writer) else "ENUM_ARRAY_CHANGED",
                f"/{reader.kind}",
            )

    def _combinators(self, writer: Subschema, reader: Subschema) -> Iterator[Incompatibility]:
        """The parts must pair off one to one. A union may gain parts, and an `allOf` may lose some."""
        old, new = len(writer.parts), len(reader.parts)
        widens = reader.kind == "anyOf" or (old == 1 and (new == 1 or reader.kind == "oneOf"))
        if writer.kind != reader.kind and not widens and not (writer.kind == "allOf" and new == 1):
            yield "COMBINED_TYPE_CHANGED", ""
        elif old < new and reader.kind == "allOf":
            yield "PRODUCT_TYPE_EXTENDED", ""
        elif (old > new and writer.kind != "allOf") or (old and not new):
            yield "SUM_TYPE_NARROWED", ""
        elif len(unpaired := self._unmatched_parts(writer.parts, reader.parts)) > max(0, old - new):
            yield "COMBINED_TYPE_SUBSCHEMAS_CHANGED", ""
            same_kind = [each for each in reader.parts if each.resolved.kind == unpaired[0].resolved.kind]
            yield from _best([self.compare(unpaired[0], each) for each in same_kind]) if same_kind else ()

    def _unmatched_parts(self, written: Sequence[Subschema], read: Sequence[Subschema]) -> list[Subschema]:
        """The written parts that a maximum bipartite matching leaves without a part that reads them."""
        partners: dict[int, int] = {}

        def pair(at: int, tried: set[int]) -> bool:
            for other in ((at + step) % len(read) for step in range(len(read))):  # most parts keep their position
                if other not in tried and not self.compare(written[at], read[other]):
                    tried.add(other)
                    if other not in partners or pair(partners[other], tried):
                        partners[other] = at
                        return True
            return False

        return [each for at, each in enumerate(written) if not pair(at, set())]

    def _conditions(self, writer: Subschema, reader: Subschema) -> Iterator[Incompatibility]:
        for word in CONDITIONS:
            old, new = writer.keywords.get(word, True), reader.keywords.get(word, True)
            if jackson_json(old, str, True) != jackson_json(new, str, True):
                written, read = writer.child(old), reader.child(new)
                if self.compare(written, read) or (word == "if" and self.compare(read, written)):
                    yield f"{word.upper()}_CHANGED", f"/{word}"

    def _compare_typed(self, writer: Subschema, reader: Subschema) -> Iterator[Incompatibility]:
        if reader.type == "integer" and writer.type != "integer":
            yield "TYPE_NARROWED", ""
        for word in (word for word in KEYWORDS[reader.kind] if word in reader.keywords):
            if how := _tightening(word, writer.keywords, reader.keywords):
                yield f"{re.sub('(?=[A-Z])', '_', word).upper()}_{how}", f"/{word}"
            elif word in ("propertyNames", "contains"):
                written, read = writer.child(writer.keywords[word]), reader.child(reader.keywords[word])
                yield from self.compare(written, read, f"/{word}")
                if word == "contains" and "maxContains" in reader.keywords:
                    yield from self.compare(read, written, f"/{word}")
        if reader.kind == "object":
            yield from self._properties(writer, reader)
            yield from self._other_properties(writer, reader)
            yield from _compare_required(writer, reader)
            yield from self._dependencies(writer, reader)
        elif reader.kind == "array":
            yield from self._items(writer, reader)

    def _properties(self, writer: Subschema, reader: Subschema) -> Iterator[Incompatibility]:
        for name in writer.properties | reader.properties:
            path = f"/properties/{name}"
            was, stays = name in writer.properties, name in reader.properties
            written = [writer.child(writer.properties[name])] if was else writer.matching(name)[:1]
            written = written or [writer.child(writer.other_properties)]
            read = [reader.child(reader.properties[name])] if stays else []
            if not stays or writer.patterns.keys() != reader.patterns.keys():
                read += reader.matching(name)
            # Confluent takes an object with patterns for closed when a property is removed.
            closed = reader.patterns and reader.other_properties is True
            for each in read or [NOTHING if closed else reader.child(reader.other_properties)]:
                if not (self._lenient and not was and written[0] is ANYTHING):
                    yield from self._member("PROPERTY", written[0], each, was, stays, path)

    def _other_properties(self, writer: Subschema, reader: Subschema) -> Iterator[Incompatibility]:
        for pattern in writer.patterns | reader.patterns:
            written = writer.child(writer.patterns.get(pattern, writer.other_properties))
            read = reader.child(reader.patterns.get(pattern, reader.other_properties))
            yield from self.compare(written, read, f"/patternProperties/{pattern}")
        yield from self._rest("PROPERTIES", writer, writer.other_properties, reader, reader.other_properties)

    def _items(self, writer: Subschema, reader: Subschema) -> Iterator[Incompatibility]:
        old_all, old_first, old_rest = writer.items
        new_all, new_first, new_rest = reader.items
        if new_all is not None and old_all is None:
            yield "SCHEMA_ADDED", "/items"
        elif new_all is not None:
            yield from self.compare(writer.child(old_all), reader.child(new_all), "/items")
        if old_first is None and new_first is not None:
            old_rest = True  # without a list of items, `additionalItems` has no effect
        old, new = old_first or [], new_first or []
        for at in range(max(len(old), len(new))):
            written = writer.child(old[at] if at < len(old) else old_rest)
            read = reader.child(new[at] if at < len(new) else new_rest)
            yield from self._member("ITEM", written, read, at < len(old), at < len(new), f"/items/{at}")
        yield from self._rest("ITEMS", writer, old_rest, reader, new_rest)

    def _member(
        self, what: str, written: Subschema, read: Subschema, was: bool, stays: bool, path: str
    ) -> list[Incompatibility]:
        """Compare one property or item. :param was: the writer declares it. :param stays: the reader declares it."""
        found = self.compare(written, read, path)
        if not found or (was and stays):
            return found
        if was:
            how = "REMOVED_FROM_CLOSED" if read is NOTHING else "REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN"
        else:
            how = "ADDED_TO_OPEN" if written is ANYTHING else "ADDED_NOT_COVERED_BY_PARTIALLY_OPEN"
        return [(f"{what}_{how}_CONTENT_MODEL", path)]

    def _rest(self, what: str, writer: Subschema, old: Any, reader: Subschema, new: Any) -> list[Incompatibility]:
        """Compare the JSON for the properties or items that neither declares."""
        path = f"/additional{what.title()}"
        if old is not False and new is False:
            return [(f"ADDITIONAL_{what}_REMOVED", path)]
        if old is True and new is not True:
            return [(f"ADDITIONAL_{what}_NARROWED", path)]
        return self.compare(writer.child(old), reader.child(new), path)

    def _dependencies(self, writer: Subschema, reader: Subschema) -> Iterator[Incompatibility]:
        old = _dependencies(writer)
        for (name, lists_names), needs in _dependencies(reader).items():
            path = f"/dependencies/{name}"
            if (name, lists_names) not in old:
                yield "DEPENDENCY_ARRAY_ADDED" if lists_names else "DEPENDENCY_SCHEMA_ADDED", path
            elif not lists_names:
                yield from self.compare(writer.child(old[name, False]), reader.child(needs), path)
            elif not {*needs} <= {*old[name, True]}:
                yield "DEPENDENCY_ARRAY_EXTENDED", path


def _best(attempts: list[list[Incompatibility]]) -> list[Incompatibility]:
    """The result of the alternative that succeeds, or else of one that has the right type."""
    mismatch = ("TYPE_CHANGED", "")
    return min(attempts, key=lambda found: (mismatch in found, len(found)), default=[mismatch])


def _values(schema: Subschema) -> set[str]:
    """The allowed values of an `enum` or a `const`, or the URI of a reference that leads nowhere."""
    keyword_value = schema.keywords[schema.kind]
    return {jackson_json(each, str, True) for each in (keyword_value if schema.kind == "enum" else [keyword_value])}


def _dependencies(schema: Subschema) -> dict[tuple[str, bool], Any]:
    """A schema's dependencies, keyed by the property name and by whether the dependency is a list of names."""
    found = (pair for word in DEPENDENCIES for pair in schema.keywords.get(word, {}).items())
    return {(name, isinstance(needs, list)): needs for name, needs in found if needs != []}


def _compare_required(writer: Subschema, reader: Subschema) -> Iterator[Incompatibility]:
    for name in sorted({*reader.keywords.get("required", ())} - {*writer.keywords.get("required", ())}):
        if "default" not in reader.location.child(reader.properties.get(name)).keywords:
            added = name in reader.properties and name not in writer.properties and writer.other_properties is not True
            kind = "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL" if added else "REQUIRED_ATTRIBUTE_ADDED"
            yield kind, f"/required/{name}"


def _tightening(word: str, old: dict[str, Any], new: dict[str, Any]) -> str:
    """How a keyword that limits a value has become stricter; empty if it has not, or is of another sort."""
    before, now = old.get(word), new[word]
    if word.startswith("exclusive") and isinstance(now, bool):  # draft 4: it changes the meaning of the bound
        bound = word.removeprefix("exclusive").lower()
        return "ADDED" if now and before is not True and bound in new and old.get(bound) == new[bound] else ""
    if word == "uniqueItems":
        return "ADDED" if now and not before else ""
    if word not in (*COUNTS, *BOUNDS, "multipleOf", "pattern", "propertyNames", "contains"):
        return ""
    if before is None or (isinstance(before, bool) and word in BOUNDS):
        return "ADDED"
    if word == "multipleOf":
        return "CHANGED" if now != before and (not now or Fraction(before) % Fraction(now)) else ""
    if word == "pattern":
        return "CHANGED" if now != before else ""
    if word == "contains":
        return "CHANGED" if "minContains" not in new and old.get("minContains") == 0 else ""
    if "max" in word.lower():
        return "DECREASED" if now < before else ""
    return "INCREASED" if "min" in word.lower() and now > before else ""
