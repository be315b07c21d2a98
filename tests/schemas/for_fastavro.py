"""Avro schemas as fastavro's readers and writers take them."""

import fastavro


def for_fastavro(parsed):
    return fastavro.parse_schema(_without_defaults(parsed.definition))


def _without_defaults(schema):
    """A writer's defaults mean nothing to a reader, and fastavro refuses some that registries have taken."""
    if isinstance(schema, list):
        return [_without_defaults(item) for item in schema]
    if isinstance(schema, dict):
        return {name: _without_defaults(item) for name, item in schema.items() if name != "default"}
    return schema
