"""Decodes the keys and values of records by their registered schemas, for `nebula topic consume`."""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

import click

from nebula.cli.advice import advise
from nebula.cli.cluster import credentials
from nebula.cli.output import printable
from nebula.cli.record_format import DecodedBytes
from nebula.schemas import RegistryRefusal, UndecodableValue
from nebula.schemas.store import SCHEMAS_TOPIC
from nebula.schemas.values import (
    RESHAPED,
    UNSEEN,
    SchemaDecoder,
    declared_form,
    decoded_json,
    is_reshaped,
    parse_framing,
)

if TYPE_CHECKING:
    from nebula.client import Message, NebulaClient


def decoded_records(
    client: NebulaClient, records: Iterable[Message], own_schemas_only: bool = False, as_declared: bool | None = None
) -> Iterator[Message]:
    """Records whose keys and values are JSON where they name a registered schema.
    Undecodable data is left as is, and reported once.

    :param own_schemas_only: ignore schemas without a GUID.
        Nebula's registry always writes one, so those come from another registry.
    :param as_declared: see `declared_form`. With None, the option is named once if it would make a difference.
    """
    from nebula.errors import ClientError

    warned: set[object] = set()
    user = credentials().get("user")

    def read(offset: int) -> Iterator[Message]:
        if SCHEMAS_TOPIC in client.topics(internal=True):
            with client.consume(SCHEMAS_TOPIC, 0, offset or "earliest", until_end=True) as schemas:
                for each in schemas:
                    is_foreign = b'"SCHEMA"' in (each.key or b"") and each.value and b'"guid":' not in each.value
                    if not (own_schemas_only and is_foreign):
                        yield each
        else:
            warned.add("unseen")

    def decoded(record: Message, part: str) -> bytes | None:
        data: bytes | None = getattr(record, part)
        framed = parse_framing(data, record.headers, part)
        subject = f"{record.topic}-{part}"
        try:
            if framed is not None and (schema := decoder.schema_of(data, framed[0], subject)) is not None:
                if as_declared is None and "reshaped" not in warned and is_reshaped(schema):
                    warned.add("reshaped")
                    click.echo(RESHAPED.format(option="--as-declared"), err=True)
                schema = declared_form(schema) if as_declared else schema
                text = DecodedBytes(decoded_json(schema, framed[1]).encode("utf-8", "backslashreplace"))
                text.stored_size = len(data or b"")
                return text
            if framed is not None and part == "value" and (why := decoder.why_foreign(framed[0], subject)):
                raise UndecodableValue(why)
            if framed is not None and part == "value" and "unseen" in warned and user:
                raise UndecodableValue(UNSEEN.format(user=user))
        except (UndecodableValue, RegistryRefusal, ClientError, RecursionError) as error:
            if type(error) not in warned:
                warned.add(type(error))
                advise(
                    f"the {part} at offset {record.offset} could not be decoded: {printable(error)}. "
                    "It is printed as stored, and so are later ones without another notice"
                )
        return data

    decoder = SchemaDecoder(read)
    for record in records:
        is_unframed = not record.headers and (record.key or b" ")[0] and (record.value or b" ")[0]
        yield record if is_unframed else record._replace(key=decoded(record, "key"), value=decoded(record, "value"))
