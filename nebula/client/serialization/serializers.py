"""`Serializer`, which encodes values under a registered schema, and the decoding of records that name one."""

import base64
import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any, overload

from nebula.client.core.records.building import Message
from nebula.client.core.values import invalid_argument
from nebula.client.serialization.class_schemas import avro_schema, json_schema, members_of, union_writer
from nebula.client.serialization.forms import Kind, ValueForm
from nebula.client.serialization.instances import FROM_BINARY, FROM_JSON, classes_of, json_steps
from nebula.client.serialization.model_schemas import (
    event_types,
    with_optional_computed,
    with_types,
    with_untyped_additions,
)
from nebula.client.serialization.models import computed_names
from nebula.errors.client import InvalidRecord, SchemaRefused, UndecodableRecord
from nebula.records.branches import BRANCH_KEY, BranchName
from nebula.records.json_text import parse_bytes

if TYPE_CHECKING:
    from nebula.client.serialization.registry import Reference, RegistryClient
    from nebula.schemas import SchemaText

MAGIC = b"\0"
"""The first byte of Confluent's wire format. The schema id follows in four bytes."""
BUILT_IN_IMPORTS = "google/protobuf/", "google/type/", "confluent/"
"""Protobuf files that registries know without a reference."""
INCOMPATIBLE = 409
"""A registry's error code for an incompatible schema."""


class Serializer:
    """Encodes keys or values under one schema of a subject.
    Call it with a value; it does no I/O, and threads may share it."""

    def __init__(self, subject: str, schema_id: int, write: Callable[[Any], bytes]) -> None:
        self.subject = subject
        self.schema_id = schema_id
        """The id that the registry has given to the schema."""
        self._write = write
        self._prefix = MAGIC + schema_id.to_bytes(4)

    def __repr__(self) -> str:
        return f"<Serializer of {self.subject!r}, schema {self.schema_id}>"

    @overload
    def __call__(self, value: None) -> None: ...
    @overload
    def __call__(self, value: object) -> bytes: ...
    def __call__(self, value: object) -> bytes | None:
        """The bytes to publish for a dict, dataclass, pydantic model, Protobuf message or scalar.
        None stays None: a tombstone.

        :raises nebula.errors.InvalidRecord: the value does not fit the schema. The message names the field.
        """
        if value is None:
            return None
        try:
            return self._prefix + self._write(value)
        except (TypeError, ValueError, ArithmeticError, RecursionError) as error:
            raise InvalidRecord(
                f"the value does not match schema {self.schema_id} of {self.subject!r}: {error}"
            ) from None


def registered_serializer(
    registry: RegistryClient, subject: str, version: int | None, message: str | None, deadline: float
) -> Serializer:
    """A serializer for a version that a subject has already; None is the latest."""
    from nebula.client.serialization.registry import refuse_encryption

    found = registry.version(subject, version or "latest", deadline)
    refuse_encryption(subject, found)
    if not isinstance(found.get("id"), int):
        raise SchemaRefused("the registry's response has no id. Check registry_url")
    return Serializer(subject, found["id"], writer_of(registry, found, message, deadline))


def writer_of(
    registry: RegistryClient, schema: Mapping[str, Any], message: str | None, deadline: float
) -> Callable[[Any], bytes]:
    """The function that encodes values for a schema, which is in the form of the registry's API."""
    from nebula.client.serialization.registry import parse

    text = registry.text_of(schema, deadline)
    parsed = parse(text)
    if message is not None and text.kind != "PROTOBUF":
        raise invalid_argument("message", message, "omitted: only a Protobuf schema has messages")
    try:
        module = import_module(f"nebula.client.serialization.{text.kind.lower()}_writer")
    except ImportError as missing:
        from nebula.errors.extras import install_hint

        raise SchemaRefused(f"{text.kind} schemas need the package {missing.name}: {install_hint('schemas')}") from None
    write: Callable[[Any], bytes] = module.writer(parsed, text, message)
    return write


class SchemaRegistrar:
    """Registers a program's schema, or only looks it up."""

    def __init__(self, registry: RegistryClient, register: bool, deadline: float) -> None:
        self._registry = registry
        self._register = register
        self._deadline = deadline

    def serializer(
        self, subject: str, schema: Any, kind: str | None, references: Any, message: str | None
    ) -> Serializer:
        """A serializer for `schema`. The arguments are those of `NebulaClient.serializer`."""
        members = [] if isinstance(schema, str | dict | list) else members_of(schema, kind)
        if not members:
            body = {**_schema_body(schema, kind), "references": _checked_references(references)}
        elif members[0].kind is Kind.MESSAGE:
            body = self._generated_schema(members[0].cls.DESCRIPTOR.file)
            message = message or members[0].cls.DESCRIPTOR.full_name
        elif kind == "avro":
            body = {**_schema_body(avro_schema(members), kind), "references": _checked_references(references)}
        else:
            return self._json_serializer(subject, members, _checked_references(references), message)
        # The writer comes first, so that nothing unusable is registered.
        write = writer_of(self._registry, body, message, self._deadline)
        if members[1:] and kind == "avro":
            write = union_writer({each.cls: write for each in members}, adds_name=False)
        return Serializer(subject, self._id_of(subject, body), write)

    def _json_serializer(
        self, subject: str, members: list[ValueForm], references: list[Reference], message: str | None
    ) -> Serializer:
        """A serializer for the JSON Schema of one class or several.
        If the subject refuses that, new optional fields are registered untyped."""

        def writer(schema: dict[str, Any]) -> Callable[[Any], bytes]:
            return writer_of(self._registry, body | _schema_body(schema, "json"), message, self._deadline)

        schema = json_schema(members)
        body = {**_schema_body(schema, "json"), "references": references}
        if members[1:]:  # each value is checked against its own class, so that an error names the field
            writers = [writer(each | {"$defs": schema.get("$defs", {})}) for each in schema["anyOf"]]
            write = union_writer(dict(zip((each.cls for each in members), writers, strict=True)), adds_name=True)
        else:
            write = writer(schema)
        try:
            return Serializer(subject, self._id_of(subject, body), write)
        except SchemaRefused as refusal:
            if self._register and refusal.registry_code != INCOMPATIBLE:
                raise
            latest = None
            with suppress(SchemaRefused):
                latest = self._registry.text_of(
                    self._registry.version(subject, "latest", self._deadline), self._deadline
                )
            if latest is None or latest.kind != "JSON":
                raise
        earlier = json.loads(latest.text)
        models = [form.cls for each in members for form in each.walk() if form.kind is Kind.PYDANTIC]
        schema = with_optional_computed(schema, earlier, {BRANCH_KEY}.union(*map(computed_names, models)))
        body |= _schema_body(schema, "json")
        untyped = body | _schema_body(with_untyped_additions(schema, earlier), "json")
        try:
            return Serializer(subject, self._registry.look_up(subject, untyped, self._deadline)[0], write)
        except SchemaRefused:
            if not self._register:
                raise
        _check_change(subject, members, self._registry.text_of(body, self._deadline), latest)
        return Serializer(subject, self._id_of(subject, untyped), write)

    def _id_of(self, subject: str, body: Mapping[str, Any]) -> int:
        if self._register:
            return self._registry.register(subject, body, self._deadline)
        return self._registry.look_up(subject, body, self._deadline)[0]

    def _generated_schema(self, file: Any) -> dict[str, Any]:
        """The schema of a generated Protobuf file.
        As with Confluent's serializers, each import is a subject named by its path."""
        references = []
        for imported in (each for each in file.dependencies if not each.name.startswith(BUILT_IN_IMPORTS)):
            body = self._generated_schema(imported)
            if self._register:
                self._registry.register(imported.name, body, self._deadline)
            _id, version = self._registry.look_up(imported.name, body, self._deadline)
            references.append({"name": imported.name, "subject": imported.name, "version": version})
        return {
            "schemaType": "PROTOBUF",
            "schema": base64.b64encode(file.serialized_pb).decode(),
            "references": references,
        }


def _check_change(subject: str, members: list[ValueForm], text: SchemaText, latest: SchemaText) -> None:
    """Compare classes with the latest version, including the types that the registry does not see.

    :raises SchemaRefused: the classes cannot read the records of that version.
    """
    from nebula.client.serialization.registry import parse

    reader: Any = parse(text)
    earlier = json.loads(latest.text)
    writer = parse(latest._replace(text=json.dumps(with_types(earlier))))
    if found := reader.cannot_read(writer, lenient=True):
        reasons = "; ".join(f"{kind}: {sentence}" for kind, sentence in found)
        names = [each.cls.__name__ for each in members]
        advice = "Give each new field a default, and keep the types of the others."
        if absent := [
            name for name in (event_types(earlier) if isinstance(earlier, dict) else ()) if name not in names
        ]:
            union = " | ".join([*absent, *names])
            advice = f"To add an event type, pass all of them: {union}. To change one: {advice[0].lower()}{advice[1:]}"
        raise SchemaRefused(
            f"{' | '.join(names)} is incompatible with the latest version of {subject!r}. {advice} {reasons}",
            registry_code=INCOMPATIBLE,
        )


def _schema_body(schema: Any, kind: str | None) -> dict[str, Any]:
    """The type and text of a schema that is given as text or as parsed JSON."""
    if not isinstance(schema, str):
        schema = json.dumps(schema)
    return {"schemaType": (kind or _kind_of(schema)).upper(), "schema": schema}


def _kind_of(text: str) -> str:
    if not text.lstrip().startswith(("{", "[", '"')):
        return "protobuf"
    try:
        found = json.loads(text)
    except ValueError:
        return "avro"  # the Avro parser reports what is wrong
    is_json_schema = isinstance(found, dict) and (
        "$schema" in found or "properties" in found or found.get("type") == "object"
    )
    return "json" if is_json_schema else "avro"


def _checked_references(references: Any) -> list[Reference]:
    def is_valid(each: Any) -> bool:
        types = {"name": str, "subject": str, "version": int}
        return isinstance(each, Mapping) and all(type(each.get(key)) is cls for key, cls in types.items())

    if not isinstance(references, Sequence) or not all(map(is_valid, references)):
        raise invalid_argument(
            "references", references, "a list such as [{'name': 'shop.Money', 'subject': 'money', 'version': 1}]"
        )
    return [dict(each) for each in references]


def decode(record: Message, part: str, schema: Any, payload: bytes, into: Any, reader: Any = None) -> Any:
    """The key or value of a record as an instance of `into`, or as plain values if that is None.

    :param schema: the parsed schema that `payload` was written with; None if it is plain JSON.
    :param reader: the parsed Avro schema whose aliases and defaults apply.
    :raises UndecodableRecord: the payload does not fit the schema, or the value does not fit `into`.
    """
    if schema is None and (into is str or into is bytes):  # `publish` stores these as they are
        try:
            return payload.decode() if into is str else payload
        except UnicodeDecodeError as error:
            raise undecodable(record, f"the {part} is not UTF-8: {error}") from None
    is_json = schema is None or schema.kind == "JSON"
    read_plain, keeps_digits, read = json_steps(into)
    if read_plain is not None and is_json and reader is None and (model := read_plain(payload)) is not None:
        return model
    classes = [] if into is None else classes_of(into)
    try:
        if classes and hasattr(classes[0], "DESCRIPTOR"):
            return _protobuf_message(schema, payload, classes)
        plain = parse_bytes(payload, keeps_digits) if schema is None else schema.decode(payload)
        if schema is not None and isinstance(plain, dict) and classes[1:] and (name := schema.type_name(payload)):
            plain = {BRANCH_KEY: BranchName(name)} | plain
    except Exception as error:  # each library raises its own errors as well as Python's
        reason = "does not refer to a schema and is not JSON" if schema is None else "does not match its schema"
        raise undecodable(record, f"the {part} {reason}: {error}") from None
    try:
        plain = plain if reader is None else reader.resolved(plain)
        if into is None:
            return plain
        return read(plain, part, FROM_JSON if is_json else FROM_BINARY)
    except ValueError as error:
        raise undecodable(record, str(error)) from error


def _protobuf_message(schema: Any, payload: bytes, classes: Sequence[Any]) -> Any:
    if not hasattr(schema, "message_type"):
        raise ValueError(f"{classes[0].__name__} needs a Protobuf record")
    written, start = schema.message_type(payload)
    by_name = {each.DESCRIPTOR.full_name: each for each in classes}
    if written.full_name not in by_name:
        raise ValueError(f"it is a {written.full_name}, not a {' or '.join(by_name)}")
    return by_name[written.full_name].FromString(payload[start:])


def undecodable(record: Message, reason: str) -> UndecodableRecord:
    return UndecodableRecord(f"{record.topic}-{record.partition}, offset {record.offset}: {reason}")
