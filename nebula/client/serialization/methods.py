"""The methods for schemas, shared by all three clients."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING, Any

from nebula.client.checked_calls import SchemaKind, call
from nebula.client.core.records.building import Message
from nebula.client.core.settings import AtLeastOne
from nebula.client.core.values import invalid_argument
from nebula.client.serialization.instances import check_target
from nebula.client.serialization.serializers import (
    SchemaRegistrar,
    Serializer,
    decode,
    registered_serializer,
    undecodable,
)
from nebula.errors.client import InvalidArgument

if TYPE_CHECKING:
    from nebula.client.host import ClientHost
    from nebula.client.serialization.registry import RegistryClient


class SchemaMethods:
    """The part of `nebula.client.base.BaseClient` that uses a schema registry."""

    _host: ClientHost
    _find_registry: Callable[[], str] | None = None
    """Returns the URL if `registry_url` is not set. A test broker opens its registry only when a client needs it."""

    @cached_property
    def _registry(self) -> RegistryClient:
        from nebula.client.serialization.registry import RegistryClient

        settings = self._host.core.settings
        if not settings.registry_url:
            if self._find_registry is None:
                raise InvalidArgument(
                    "the client has no schema registry: create it with registry_url='http://HOST:8001'"
                )
            settings = replace(settings, registry_url=self._find_registry())
        return RegistryClient(settings)

    def _checked_into(self, into: Any) -> Any:
        """Return a consumer's `into`. Without a registry, no record names its class.

        :raises InvalidArgument: this client could not read values as that type.
        """
        check_target(into, has_names=bool(self._host.core.settings.registry_url or self._find_registry))
        return into

    def _registry_deadline(self, timeout: float | None) -> float:
        return time.monotonic() + (self._host.core.settings.timeout if timeout is None else timeout)

    @call
    async def serializer(
        self,
        subject: str,
        schema: Any = None,
        *,
        kind: SchemaKind | None = None,
        references: Any = (),
        message: str | None = None,
        version: AtLeastOne | None = None,
        register: bool = True,
        timeout: float | None = None,
    ) -> Serializer:
        """A function that encodes keys or values under a subject's schema, in Confluent's wire format.
        It needs `registry_url`.

        ::

            encode = client.serializer("orders-value", Path("order.avsc").read_text())
            client.publish("orders", "k1", encode(order))

        :param schema: the text of an Avro, JSON or Protobuf schema, its JSON as a dict, a generated Protobuf class,
            a dataclass, a pydantic model, or a union of classes such as ``Placed | Cancelled``.
            None: a schema that the subject has already.
        :param kind: "avro", "json" or "protobuf", if the text does not show it.
            Dataclasses and models stand for their JSON Schema, or with "avro" for their Avro schema.
        :param references: the schemas that it refers to, each a dict with `name`, `subject` and `version`.
        :param message: the Protobuf message to write; by default the first in the schema.
        :param version: without `schema`, the version to use; by default the latest at the time of this call.
        :param register: add `schema` to the subject. If False, it must be there already.
        :raises nebula.errors.SchemaRefused: the schema is invalid or incompatible, the subject is unknown,
            or access is denied.
        :raises nebula.errors.RegistryUnavailable: the registry did not respond in time.
        """
        if not subject:
            raise invalid_argument("subject", subject, "a name such as 'orders-value'")
        if schema is not None and version is not None:
            raise InvalidArgument("version selects a registered schema: give either schema or version")
        if schema is None and (kind or references):
            raise InvalidArgument("kind and references describe a schema: give schema too")
        registry = self._registry
        deadline = self._registry_deadline(timeout)
        if schema is None:
            return await self._host.work(lambda: registered_serializer(registry, subject, version, message, deadline))
        registrar = SchemaRegistrar(registry, register, deadline)
        return await self._host.work(lambda: registrar.serializer(subject, schema, kind, references, message))

    @call
    async def decode(
        self,
        record: Message,
        into: Any = None,
        *,
        key: bool = False,
        reader: Serializer | None = None,
        timeout: float | None = None,
    ) -> Any:
        """A record's value, decoded by the schema that it names; as JSON if it names none. None for a tombstone.

        Each schema is fetched from `registry_url` once.

        :param into: a dataclass, a pydantic model, a union of these, or a generated Protobuf class.
            By default the result is dicts, lists and scalars.
        :param key: decode the key instead.
        :param reader: the serializer of the Avro schema that this program knows.
            Its aliases and defaults apply to older records.
        :raises nebula.errors.UndecodableRecord: its schema is unknown, or it does not fit the schema or `into`.
            This is a ValueError.
        :raises nebula.errors.InvalidArgument: `into` is not a supported type.
        :raises nebula.errors.RegistryUnavailable: the registry did not respond in time.
        """
        from nebula.schemas.values import parse_framing

        if not isinstance(record, Message):
            raise invalid_argument("record", record, "a record that a consumer returned")
        part = "key" if key else "value"
        data = record.key if key else record.value
        if data is None:
            return None
        framed = parse_framing(data, record.headers, part)
        if framed is None:
            return decode(record, part, None, data, into)
        schema_id, payload = framed
        schema = await self._schema(schema_id, timeout)
        if schema is None:
            raise undecodable(record, f"the {part} refers to schema {schema_id}, which the registry does not have")
        if reader is None:
            return decode(record, part, schema, payload, into)
        reader_schema = await self._schema(reader.schema_id, timeout)
        if not hasattr(reader_schema, "resolved"):
            raise invalid_argument("reader", reader, "the result of `serializer` for an Avro schema")
        return decode(record, part, schema, payload, into, reader_schema)

    async def _schema(self, schema_id: int | str, timeout: float | None) -> Any:
        """The parsed schema of an id or GUID; None if the registry does not have it."""
        registry = self._registry
        schema = registry.cached(schema_id)
        if schema is None:
            deadline = self._registry_deadline(timeout)
            schema = await self._host.work(lambda: registry.by_id(schema_id, deadline))
        return schema
