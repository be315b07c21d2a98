"""The rows of classes and schemas, which all three clients share."""

import io
import json
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import fastavro
import jsonschema
import pydantic
from google.protobuf import json_format

from features.inputs import avro_schema, compact, protobuf_class
from features.scene import Row, Scene, Side, for_each
from nebula.client import Message


def value_rows(s: Scene) -> Iterator[Row]:
    def records(encode: Callable[[Any], bytes], values: list[Any]) -> list[Message]:
        return [Message(s.sink, 0, 0, 0, None, encode(each), ()) for each in values]

    def row(name: str, ours: Any, library: str, theirs: Any, items: list[Any]) -> Row:
        return Row(for_each(name, ours, items), for_each(library, theirs, items), len(items))

    stored, adapter = records(compact, s.values), pydantic.TypeAdapter(s.dataclass)
    for name, into, reader in ("dataclass", s.dataclass, adapter), ("model", s.model, pydantic.TypeAdapter(s.model)):
        read = partial(Message.json, into=into)
        yield row(f"json({name})", read, "pydantic", lambda each, by=reader: by.validate_json(each.value), stored)
        instances = [(None, read(each)) for each in stored]
        ours = Side(f"publish_many of a {name}", lambda rows=instances: len(s.client.publish_many(s.sink, rows)))

        def dump_and_publish(rows: list[Any] = instances, dump: Any = reader.dump_json) -> int:
            return len(s.client.publish_many(s.sink, [(None, dump(each)) for _key, each in rows]))

        yield Row(ours, Side("of pydantic's JSON", dump_and_publish), s.count)
    generated, schema = protobuf_class(s.values[0]), s.model.model_json_schema()
    validator = jsonschema.Draft202012Validator(schema)
    for kind, definition, library, write, read in (
        (
            "Avro",
            avro_schema(s.values[0]),
            "fastavro",
            lambda each: [fastavro.schemaless_writer(io.BytesIO(), s.avro, each)],
            lambda each: s.read_avro(each.value),
        ),
        (
            "Protobuf",
            generated,
            "protobuf",
            lambda each: generated(**each).SerializeToString(),
            lambda each: json_format.MessageToDict(generated.FromString(each.value[6:])),
        ),
        (
            "JSON Schema",
            schema,
            "json and jsonschema",
            lambda each: validator.validate(each) or compact(each),
            lambda each: json.loads(each.value[5:]),
        ),
    ):
        encode = s.client.serializer(f"{next(s.names)}-value", definition)
        values = s.values[: max(1, s.count // (20 if kind == "JSON Schema" else 4))]
        yield row(f"{kind} from a dict", encode, library, write, values)
        yield row(f"{kind} to a dict", s.client.decode, library, read, records(encode, values))
