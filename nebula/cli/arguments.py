"""Parsers of the options that several commands have."""

import re
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from nebula.cli.cluster import check_utf8
from nebula.cli.output import printable
from nebula.cli.record_lines import argument_bytes

if TYPE_CHECKING:
    from nebula.broker.admin.node_plans import NamedNode
    from nebula.client.core.consuming.starts import Start

ESCAPES = {"n": "\n", "t": "\t", "r": "\r", "\\": "\\", "0": "\0"}
as_declared_option = click.option(
    "--as-declared/--no-as-declared",
    default=None,
    help="Decode values to exactly the fields that their schema declares. By default, Protobuf's Struct, Value and "
    "Any become plain JSON, and a record in an Avro union of records gets the field -type.",
)


def unescape(text: str) -> str:
    r"""Replace the escape sequences `\n`, `\t`, `\r`, `\\` and `\0`."""
    return re.sub(r"\\([ntr\\0])", lambda match: ESCAPES[match[1]], text)


def parse_header(text: str) -> tuple[str, bytes]:
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise click.UsageError(f"-H {printable(argument_bytes(text))}: a header must be NAME=VALUE")
    return check_utf8(name), argument_bytes(value)


def parse_node(text: str, nodes: Sequence[NamedNode]) -> NamedNode:
    """Return the node with this name or ID. :raises click.UsageError: there is none."""
    for node in nodes:
        if text in (node.name, str(node.id)):
            return node
    raise click.UsageError(f"there is no node {text!r}. Nodes: {', '.join(node.name for node in nodes)}")


def parse_start(text: str, option: str = "--from") -> Start:
    """Parse a position in a topic. :raises click.UsageError: the text is not an offset, a keyword or a time."""
    from nebula.client.core.consuming.starts import TEXT_FORMS, start_of
    from nebula.errors.client import InvalidArgument

    try:
        return start_of(option, text, int(time.time() * 1000))
    except InvalidArgument:
        raise click.UsageError(f"{option} {text!r}: {TEXT_FORMS}") from None


def parse_configs(texts: tuple[str, ...], bad_value: type[click.ClickException] = click.UsageError) -> dict[str, str]:
    """The values of the option -c, with times in milliseconds and sizes in bytes.

    :param bad_value: raised for a malformed time or size. Its class determines the exit status.
    :raises click.UsageError: one is not NAME=VALUE.
    """
    from nebula.cluster.config_units import plain_number
    from nebula.cluster.configs import BadConfig

    pairs = [text.partition("=") for text in texts]
    for name, equals, value in pairs:
        if not name or not equals:
            raise click.UsageError(f"-c {name}{equals}{value}: a config must be NAME=VALUE, such as retention.ms=3d")
    try:
        return {name: plain_number(name, value) for name, _, value in pairs}
    except BadConfig as error:
        raise bad_value(f"-c {error}") from None
