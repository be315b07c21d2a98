"""Encodes values as JSON, and validates them against a JSON Schema."""

import json
from collections.abc import Callable
from typing import Any
from urllib.parse import urljoin

from jsonschema import Draft7Validator
from jsonschema.exceptions import best_match
from jsonschema.validators import validator_for
from referencing import Registry, Resource
from referencing.exceptions import Unresolvable
from referencing.jsonschema import DRAFT7

from nebula.client.serialization.models import json_bytes
from nebula.schemas import SchemaText


def writer(_parsed: Any, text: SchemaText, _message: None) -> Callable[[Any], bytes]:
    """The encoder for a schema. A `$ref` resolves only to the schema's references: nothing is fetched."""
    definition = json.loads(text.text)
    base = definition.get("$id", "") if isinstance(definition, dict) else ""
    references: Registry[Any] = Registry().with_resources(
        (uri, Resource.from_contents(json.loads(content), DRAFT7))
        for name, content in text.imports
        for uri in {name, urljoin(base, name)}
    )
    validator = validator_for(definition, Draft7Validator)(definition, registry=references)

    def write(value: Any) -> bytes:
        data = json_bytes(value, by_alias=True)
        try:
            error = best_match(validator.iter_errors(json.loads(data)))
        except Unresolvable as missing:
            raise ValueError(f"the schema refers to {missing.ref!r}, which is not among its references") from None
        if error is not None:
            raise ValueError(f"value{error.json_path[1:]}: {error.message[:300]}")
        return data

    return write
