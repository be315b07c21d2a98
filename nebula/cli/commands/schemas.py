"""`nebula schema register|check|list|show|delete|compatibility`, which ask the registry by HTTP;
and records as their schemas read them."""

from __future__ import annotations

import base64
import json
import re
import ssl
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import wraps
from http.client import HTTPException
from typing import TYPE_CHECKING, Any
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import HTTPRedirectHandler, HTTPSHandler, ProxyHandler, Request, build_opener

import click

from nebula.addresses import text_of
from nebula.cli import context_files
from nebula.cli.cluster import USUAL, BrokerList, brokers_option, connect, login, named, trusted
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import output_option, printable, show
from nebula.ports import Ports
from nebula.schemas import RegistryRefusal, UndecodableValue
from nebula.schemas.api import MAX_REQUEST_BYTES
from nebula.schemas.store import SCHEMAS_TOPIC
from nebula.schemas.subject_configs import LEVELS
from nebula.schemas.values import (
    RESHAPED,
    UNSEEN,
    SchemaDecoder,
    declared_form,
    decoded_json,
    is_reshaped,
    parse_framing,
)
from nebula.text_files import UnclearText, lines_as_utf8

if TYPE_CHECKING:
    from nebula.client import Message, NebulaClient

AT = "nebula.cli.commands.schemas:"
COMMANDS = {
    "list": (AT + "list_", "List the subjects, or the versions of one."),
    "show": (AT + "show_", "Print a schema."),
    "register": (AT + "register", "Register a schema under a subject."),
    "check": (AT + "check", "Check a schema's compatibility with a subject."),
    "compatibility": (AT + "compatibility", "Show or set the compatibility level."),
    "delete": (AT + "delete", "Delete a subject, or one of its versions."),
}
ALIASES = {"ls": "list", "add": "register", "create": "register", "get": "show", "describe": "show", "rm": "delete"}
TIMEOUT_S, PAGE = 30.0, 200
AskRegistry = Callable[..., Any]
"""Takes the method, the path, and the body if there is one."""


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases=ALIASES)
def schema() -> None:
    """Manage the schema registry.
    The schemas for the values of the topic `orders` are in the subject `orders-value`."""


class NoRedirects(HTTPRedirectHandler):
    """A password goes only where it was meant to go."""

    def redirect_request(self, *_request: Any, **_more: Any) -> None:
        return None


def asks_registry(command: Callable[..., None]) -> Callable[..., None]:
    """`-b` and `--registry`, as the parameter `ask`."""

    @click.option(
        "--registry",
        metavar="URL",
        envvar="NEBULA_REGISTRY",
        show_envvar=True,
        help="URL of the registry (default: the HTTP port of the nodes given with -b).",
    )
    @brokers_option
    @wraps(command)
    def with_ask(registry: str | None, brokers: BrokerList, **more: Any) -> None:
        if registry and not re.match(r"https?://[!-~]+$", registry):
            raise click.UsageError(f"--registry {registry}: expected a URL such as http://127.0.0.1:8001")
        if not registry:
            _adopt_context(brokers)
        context = trusted()
        nodes = [
            text_of((host, Ports.of_clients(port).http))
            for host, port in (brokers[:1] if brokers == USUAL else brokers)
        ]
        urls = registry.split(",") if registry else [f"http{'s' if context else ''}://{node}" for node in nodes]
        command(lambda *request: _ask(urls, context, *request), **more)

    return with_ask


def _adopt_context(brokers: BrokerList) -> None:
    """If the cluster requires authentication or TLS and has a context, take the credentials from that,
    as all other commands do."""
    from nebula.errors import ClientError

    if not login() and context_files.with_node(brokers[0]) is not None:
        with suppress(ClientError):  # the registry's own response says what is wrong
            connect(brokers).close(0)


def _ask(urls: list[str], context: ssl.SSLContext | None, method: str, path: str, body: object = None) -> Any:
    """The first answer that one of the nodes gives. :raises click.ClickException: it is a refusal, or there is none."""
    headers, who = {"content-type": "application/vnd.schemaregistry.v1+json"}, login()
    if who:
        headers["authorization"] = "Basic " + base64.b64encode(f"{who['user']}:{who['password']}".encode()).decode()
    opener, failures = build_opener(ProxyHandler({}), NoRedirects, HTTPSHandler(context=context)), []
    for url in urls:
        request = Request(
            f"{url.rstrip('/')}/{path}", None if body is None else json.dumps(body).encode(), headers, method=method
        )
        try:
            with opener.open(request, timeout=TIMEOUT_S) as answer:
                return json.load(answer)
        except HTTPError as refused:
            text = refused.read(1 << 16).decode("utf-8", "replace").strip()
            try:
                text = json.loads(text)["message"]
            except (ValueError, KeyError, TypeError):
                if text.startswith("<"):
                    text = (
                        f"{url} returned status {refused.code} with a web page, so it is not a schema registry. "
                        "Nodes serve a registry since Nebula 0.2.0."
                    )
            raise click.ClickException(f"{RegistryRefusal.code} {printable(text)}") from None
        except (OSError, ValueError, HTTPException) as error:
            failures.append(f"{url}: {getattr(error, 'reason', error)}")
            if method == "DELETE" and not isinstance(getattr(error, "reason", None), ConnectionRefusedError):
                break
    hint = "A node serves HTTP only on loopback unless listen_http is set. Use --registry to specify another address."
    raise click.ClickException(f"no schema registry responds ({'; '.join(failures)}). {hint}")


def _path(subject: str) -> str:
    if not subject:
        raise click.UsageError("the subject name is empty")
    return quote(named(subject), safe="")


def takes_schema(command: Callable[..., None]) -> Callable[..., None]:
    """SUBJECT, FILE, `-t` and `-r`, as the parameters `subject` and `body`."""

    @click.argument("subject")
    @click.argument("file", type=click.Path(dir_okay=False, allow_dash=True))
    @click.option(
        "-t",
        "--type",
        "kind",
        type=click.Choice(["avro", "json", "protobuf"], case_sensitive=False),
        help="Schema type (default: protobuf for .proto files, json for .json files, otherwise avro).",
    )
    @click.option(
        "-r",
        "--reference",
        "references",
        multiple=True,
        metavar="NAME=SUBJECT[:VERSION]",
        help="A schema that this one imports or references; may be repeated.",
    )
    @wraps(command)
    def with_body(ask: AskRegistry, subject: str, file: str, kind: str | None, references: tuple[str, ...]) -> None:
        try:
            with click.open_file(file, "rb") as opened:
                text = b"".join(lines_as_utf8(opened)).decode()
        except OSError as error:
            raise click.UsageError(f"{printable(file)}: {error.strerror}") from None
        except (UnclearText, UnicodeDecodeError) as wrong:
            raise click.ClickException(f"the schema is not UTF-8: {wrong}") from None
        if len(text) > MAX_REQUEST_BYTES:
            raise click.ClickException("the file is too large for a schema")
        rows = []
        for each in references:
            found = re.fullmatch(r"([^=]+)=(.+?)(?::([0-9]+))?", each)
            if found is None:
                raise click.UsageError(f"-r {each}: a reference must be NAME=SUBJECT or NAME=SUBJECT:VERSION")
            rows.append({"name": found[1], "subject": found[2], "version": int(found[3] or -1)})
        ending = file.rpartition(".")[2].lower()
        kind = kind or {"proto": "protobuf", "json": "json"}.get(ending, "avro")
        if kind == "json" and re.search(r'"type"\s*:\s*"record"', text) and '"fields"' in text:
            click.echo("the file looks like an Avro schema; if it is, add -t avro", err=True)
        command(ask, subject, {"schema": text, "schemaType": kind.upper(), "references": rows})

    return with_body


@click.command()
@asks_registry
@takes_schema
def register(ask: AskRegistry, subject: str, body: dict[str, Any]) -> None:
    """Register the schema in FILE as the next version of SUBJECT, unless it is already registered.
    Prints the schema id."""
    found = ask("POST", f"subjects/{_path(subject)}/versions", body)
    click.echo(f"{subject} has this schema as version {found.get('version', '?')}, with the id", err=True)
    click.echo(found["id"])


@click.command()
@asks_registry
@takes_schema
def check(ask: AskRegistry, subject: str, body: dict[str, Any]) -> None:
    """Check whether the schema in FILE is compatible with the versions of SUBJECT. Exits with status 1 if it is not."""
    found = ask("POST", f"compatibility/subjects/{_path(subject)}/versions?verbose=true", body)
    if not found["is_compatible"]:
        reasons = [re.fullmatch(r"\{errorType:'(\w+)', description:'(.*)'\}", each, re.S) for each in found["messages"]]
        lines = [f"  {printable(each[2])} [{each[1]}]" for each in reasons if each]
        raise click.ClickException("\n".join([f"not compatible with {subject}:", *lines]))
    click.echo(f"compatible with {subject}")


@click.command("list")
@click.argument("subject", required=False)
@output_option
@asks_registry
def list_(ask: AskRegistry, subject: str | None, output: str) -> None:
    """List the subjects with their latest versions, or all versions of SUBJECT."""
    if subject is not None:
        versions = f"subjects/{_path(subject)}/versions"
        found = [ask("GET", f"{versions}/{number}") for number in ask("GET", versions)]
    else:
        found = []
        while len(found) % PAGE == 0 and (
            page := ask("GET", f"schemas?subjectPrefix=:*:&latestOnly=true&offset={len(found)}&limit={PAGE}")
        ):
            found += page
    rows = [
        {
            "subject": each["subject"],
            "version": each["version"],
            "id": each["id"],
            "type": each.get("schemaType", "AVRO").lower(),
        }
        for each in found
    ]
    show(rows, output, "no schemas yet; add one with `nebula schema register SUBJECT FILE`")


@click.command("show")
@click.argument("subject")
@click.argument("version", default="latest")
@asks_registry
def show_(ask: AskRegistry, subject: str, version: str) -> None:
    """Print the latest schema of SUBJECT, or its VERSION."""
    text = ask("GET", f"subjects/{_path(subject)}/versions/{_path(version)}")["schema"]
    with suppress(ValueError):
        text = json.dumps(json.loads(text), indent=2, ensure_ascii=False)
    click.echo("\n".join(printable(line.expandtabs(4)) for line in text.splitlines()))


@click.command()
@click.argument("level", required=False, type=click.Choice([each.lower() for each in LEVELS], case_sensitive=False))
@click.option("-s", "--subject", help="Apply to this subject only.")
@asks_registry
def compatibility(ask: AskRegistry, level: str | None, subject: str | None) -> None:
    """Show the compatibility level, which determines the allowed schema changes, or set it to LEVEL."""
    path = "config" if subject is None else f"config/{_path(subject)}"
    if level is not None:
        ask("PUT", path, {"compatibility": level.upper()})
    click.echo(ask("GET", f"{path}?defaultToGlobal=true")["compatibilityLevel"].lower())


@click.command()
@click.argument("subject")
@click.argument("version", required=False, type=click.IntRange(1))
@click.option(
    "--permanent",
    is_flag=True,
    help="Permanently delete a soft-deleted schema. Records that use it can no longer be decoded.",
)
@asks_registry
def delete(ask: AskRegistry, subject: str, version: int | None, permanent: bool) -> None:
    """Soft-delete SUBJECT, or one VERSION of it. Records that use a soft-deleted schema can still be decoded."""
    path = f"subjects/{_path(subject)}{f'/versions/{version}' if version else ''}"
    gone = ask("DELETE", f"{path}?permanent={str(permanent).lower()}")
    click.echo(f"deleted from {subject}: version {', '.join(map(str, [gone] if version else gone))}", err=True)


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

    warned: set[str] = set()
    user = login().get("user")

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
                return decoded_json(schema, framed[1]).encode("utf-8", "backslashreplace")
            if framed is not None and part == "value" and (why := decoder.why_foreign(framed[0], subject)):
                raise UndecodableValue(why)
            if framed is not None and part == "value" and "unseen" in warned and user:
                raise UndecodableValue(UNSEEN.format(user=user))
        except (UndecodableValue, RegistryRefusal, ClientError, RecursionError) as error:
            if type(error).__name__ not in warned:
                warned.add(type(error).__name__)
                click.echo(f"the {part} at offset {record.offset} could not be decoded: {printable(error)}", err=True)
        return data

    decoder = SchemaDecoder(read)
    for record in records:
        plain = not record.headers and (record.key or b" ")[0] and (record.value or b" ")[0]
        yield record if plain else record._replace(key=decoded(record, "key"), value=decoded(record, "value"))
