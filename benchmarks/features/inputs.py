"""Small and large, flat and nested values, and their classes and schemas."""

import json
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from google.protobuf import descriptor_pb2, message_factory

SCALARS = {int: ("long", "INT64"), float: ("double", "DOUBLE"), str: ("string", "STRING"), bool: ("boolean", "BOOL")}
"""The types of Avro and Protobuf."""


def flat_value(fields: int, number: int) -> dict[str, Any]:
    kinds = f"customer-{number % 997}", number % 5000 + 1, number % 9973 / 100 + 0.125, True
    return {"id": number + 1, "status": "paid" if number % 100 else "failed"} | {
        sys.intern(f"field_{at}"): kinds[at % 4] for at in range(fields)
    }


def nested_value(lines: int, number: int) -> dict[str, Any]:
    return flat_value(3, number) | {
        "address": {"street": f"{number % 200} Mill Lane", "city": "Köln"},
        "lines": [{"sku": f"sku-{number + at}", "count": at % 8 + 1, "price": at + 0.25} for at in range(lines)],
    }


INPUTS = {
    "small-flat": partial(flat_value, 3),
    "small-nested": partial(nested_value, 2),
    "large-flat": partial(flat_value, 200),
    "large-nested": partial(nested_value, 100),
}


def class_of(make: Callable[[str, dict[str, Any]], type], value: Any, name: str = "Order") -> Any:
    """The annotation of a value. `make` creates a class from its name and the annotations of its fields."""
    if isinstance(value, dict):
        return make(name, {key: class_of(make, each, key.title()) for key, each in value.items()})
    return list[class_of(make, value[0], name)] if isinstance(value, list) else type(value)


def avro_schema(value: Any, name: str = "Order") -> Any:
    if isinstance(value, dict):
        fields = [{"name": key, "type": avro_schema(each, key.title())} for key, each in value.items()]
        return {"type": "record", "name": name, "fields": fields}
    if isinstance(value, list):
        return {"type": "array", "items": avro_schema(value[0], name)}
    return SCALARS[type(value)][0]


def protobuf_class(value: dict[str, Any]) -> Any:
    """The class that protoc would generate for a value."""
    file = descriptor_pb2.FileDescriptorProto(name="shop.proto", syntax="proto3")

    def add(name: str, members: dict[str, Any]) -> dict[str, str]:
        message = file.message_type.add(name=name)
        for number, (key, each) in enumerate(members.items(), 1):
            label, item = ("LABEL_REPEATED", each[0]) if isinstance(each, list) else ("LABEL_OPTIONAL", each)
            kind = add(key.title(), item) if isinstance(item, dict) else {"type": f"TYPE_{SCALARS[type(item)][1]}"}
            message.field.add(name=key, number=number, label=label, **kind)
        return {"type": "TYPE_MESSAGE", "type_name": f".{name}"}

    add("Order", value)
    return message_factory.GetMessages([file])["Order"]


def compact(value: Any) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()
