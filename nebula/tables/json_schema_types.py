"""The column types that a JSON Schema declares.

Such a schema gives no sizes, and may allow more fields than it names. So inference starts from these types, and the
values can still widen them.
"""

from functools import reduce
from typing import Any

from nebula.schemas.json_schemas import JsonSchema, Located
from nebula.tables.column_types import BOOLEAN, FLOAT64, INT64, MAX_DECLARED_TYPES, MAX_DEPTH, TEXT, wider_kind
from nebula.tables.text_types import OTHER, FieldPath, TextForm, TextKind, TextTypes

FORMATS = {
    None: TextKind(is_string=True),
    "date-time": TextKind(TextForm.DATE, has_time=True, is_declared=True),
    "date": TextKind(TextForm.DATE, is_declared=True),
    "time": TextKind(TextForm.TIME_OF_DAY),  # one with a zone makes the column text
    "decimal": TextKind(TextForm.NUMBER, is_declared=True),
}
"""The kind of a string's text, by the string's format."""
SCALARS = {"integer": INT64, "number": FLOAT64, "boolean": BOOLEAN}


class JsonSchemaKinds:
    """Derives the kinds of one schema's fields, and adds those of their text to `texts`."""

    def __init__(self, texts: TextTypes) -> None:
        self._texts = texts
        self._remaining_types = MAX_DECLARED_TYPES

    def fields(self, schema: JsonSchema) -> dict[str, Any]:
        kind = self._kind(schema._root, (), ())
        return kind if isinstance(kind, dict) else {}

    def _kind(self, schema: Located | None, path: FieldPath, within: tuple[int, ...]) -> Any:
        """None leaves the type to the values, as for a recursive use of a definition."""
        self._remaining_types -= 1
        if schema is None or id(schema.json) in within or len(within) > MAX_DEPTH or self._remaining_types < 0:
            return None
        words, within = schema.keywords, (*within, id(schema.json))
        parts: list[Located | None] = [
            schema.child(each) for word in ("allOf", "anyOf", "oneOf") for each in words.get(word, ())
        ]
        if "$ref" in words:
            parts.append(schema.lookup(words["$ref"]))
        kinds = [self._kind(each, path, within) for each in parts]
        names = words.get("type", ())
        for name in [names] if isinstance(names, str) else names:
            if name == "object" and words.get("properties"):
                members = words["properties"].items()
                kinds.append({key: self._kind(schema.child(each), (*path, key), within) for key, each in members})
            elif name == "array":
                kinds.append([self._kind(schema.child(words.get("items")), (*path, None), within)])
            elif name == "string":
                is_label = "enum" in words or "const" in words
                self._texts.add(path, OTHER if is_label else FORMATS.get(words.get("format"), OTHER))
                kinds.append(TEXT)
            else:
                kinds.append(SCALARS.get(name))
        if any(each is TEXT for each in kinds) and any(each is INT64 or each is FLOAT64 for each in kinds):
            self._texts.add(path, TextKind(TextForm.NUMBER, may_be_number=True))  # as pydantic validates a Decimal
        return reduce(wider_kind, kinds, None)
