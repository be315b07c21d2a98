"""`nebula schema register|check|list|show|delete|compatibility`: a client of the schema registry's HTTP API."""

import json
import re
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from http.client import HTTPException
from typing import Any
from urllib.parse import quote, urlsplit

import click

from nebula.addresses import text_of
from nebula.cli import context_files
from nebula.cli.advice import advise
from nebula.cli.cluster import LOCAL_NODES, BrokerList, brokers_option, check_utf8, connect, credentials, tls_context
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import output_option, printable, show
from nebula.client.serialization.registry import basic_authorization, send_registry_request
from nebula.ports import Ports
from nebula.records.json_text import fits_double
from nebula.schemas import RegistryRefusal
from nebula.schemas.api import MAX_REQUEST_BYTES
from nebula.schemas.subject_configs import LEVELS
from nebula.text_files import UnclearText, lines_as_utf8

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
TIMEOUT_S, PAGE_SIZE = 30.0, 200
CallRegistry = Callable[..., Any]
"""Takes the method, the path, and the body if there is one."""


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases=ALIASES)
def schema() -> None:
    """Manage the schema registry.
    The schemas for the values of the topic `orders` are in the subject `orders-value`."""


def registry_options(command: Callable[..., None]) -> Callable[..., None]:
    """`-b` and `--registry`, as the parameter `call_registry`."""

    @click.option(
        "--registry",
        metavar="URL",
        envvar="NEBULA_REGISTRY",
        show_envvar=True,
        help="URL of the registry (default: the HTTP port of the nodes given with -b).",
    )
    @brokers_option
    @wraps(command)
    def with_registry(registry: str | None, brokers: BrokerList, **more: Any) -> None:
        if registry and not re.match(r"https?://[!-~]+$", registry):
            raise click.UsageError(f"--registry {registry}: expected a URL such as http://127.0.0.1:8001")
        if not registry:
            _adopt_context(brokers)
        context = tls_context()
        nodes = [
            text_of((host, Ports.of_clients(port).http))
            for host, port in (brokers[:1] if brokers == LOCAL_NODES else brokers)
        ]
        urls = registry.split(",") if registry else [f"http{'s' if context else ''}://{node}" for node in nodes]
        command(lambda *request: _request(urls, context, *request), **more)

    return with_registry


def _adopt_context(brokers: BrokerList) -> None:
    """If the cluster requires authentication or TLS and has a context, take the credentials from that,
    as all other commands do."""
    from nebula.errors import ClientError

    if not credentials() and context_files.with_node(brokers[0]) is not None:
        with suppress(ClientError):  # the registry's own response says what is wrong
            connect(brokers).close(0)


def _request(urls: list[str], context: ssl.SSLContext | None, method: str, path: str, body: object = None) -> Any:
    """Return the response of the first URL that responds. :raises click.ClickException: it is an error, or none
    responds.
    """
    user, failures = credentials(), []
    authorization = basic_authorization(user["user"], user["password"]) if user else ""
    for url in urls:
        try:
            status, content = send_registry_request(
                urlsplit(url), method, path, body, authorization, TIMEOUT_S, context
            )
            if status < 300:
                return json.loads(content)
        except (OSError, ValueError, HTTPException) as error:
            failures.append(f"{url}: {error}")
            if method == "DELETE" and not isinstance(error, ConnectionRefusedError):
                break
        else:
            text = content[: 1 << 16].decode("utf-8", "replace").strip()
            try:
                text = json.loads(text)["message"]
            except ValueError, KeyError, TypeError:
                if text.startswith("<"):
                    text = f"{url} returned status {status} with a web page, so it is not a schema registry."
            raise click.ClickException(f"{RegistryRefusal.code} {printable(text)}")
    hint = "A node serves HTTP only on loopback unless listen_http is set. Use --registry to specify another address."
    raise click.ClickException(f"no schema registry responds ({'; '.join(failures)}). {hint}")


def _path_segment(subject: str) -> str:
    if not subject:
        raise click.UsageError("the subject name is empty")
    return quote(check_utf8(subject), safe="")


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
    def with_body(
        call_registry: CallRegistry, subject: str, file: str, kind: str | None, references: tuple[str, ...]
    ) -> None:
        try:
            with click.open_file(file, "rb") as opened:
                text = b"".join(lines_as_utf8(opened)).decode()
        except OSError as error:
            raise click.UsageError(f"{printable(file)}: {error.strerror}") from None
        except (UnclearText, UnicodeDecodeError) as error:
            raise click.ClickException(f"the schema is not UTF-8: {error}") from None
        if len(text) > MAX_REQUEST_BYTES:
            raise click.ClickException("the file is too large for a schema")
        rows = []
        for each in references:
            match = re.fullmatch(r"([^=]+)=(.+?)(?::([0-9]+))?", each)
            if match is None:
                raise click.UsageError(f"-r {each}: a reference must be NAME=SUBJECT or NAME=SUBJECT:VERSION")
            rows.append({"name": match[1], "subject": match[2], "version": int(match[3] or -1)})
        suffix = file.rpartition(".")[2].lower()
        if not kind and suffix == "json" and re.search(r'"type"\s*:\s*"record"', text) and '"fields"' in text:
            raise click.UsageError("the file looks like an Avro schema: add -t avro, or -t json if it is not")
        kind = kind or {"proto": "protobuf", "json": "json"}.get(suffix, "avro")
        command(call_registry, subject, {"schema": text, "schemaType": kind.upper(), "references": rows})

    return with_body


@click.command()
@registry_options
@takes_schema
def register(call_registry: CallRegistry, subject: str, body: dict[str, Any]) -> None:
    """Register the schema in FILE as the next version of SUBJECT, unless it is already registered.
    Prints the schema id."""
    registered = call_registry("POST", f"subjects/{_path_segment(subject)}/versions", body)
    click.echo(f"{subject} has this schema as version {registered.get('version', '?')}, with the id", err=True)
    click.echo(registered["id"])


@click.command()
@registry_options
@takes_schema
def check(call_registry: CallRegistry, subject: str, body: dict[str, Any]) -> None:
    """Check whether the schema in FILE is compatible with the versions of SUBJECT. Exits with status 1 if it is not."""
    result = call_registry("POST", f"compatibility/subjects/{_path_segment(subject)}/versions?verbose=true", body)
    if not result["is_compatible"]:
        reasons = [
            re.fullmatch(r"\{errorType:'(\w+)', description:'(.*)'\}", each, re.S) for each in result["messages"]
        ]
        lines = [f"  {printable(each[2])} [{each[1]}]" for each in reasons if each]
        raise click.ClickException("\n".join([f"not compatible with {subject}:", *lines]))
    click.echo(f"compatible with {subject}")


@click.command("list")
@click.argument("subject", required=False)
@output_option
@registry_options
def list_(call_registry: CallRegistry, subject: str | None, output: str) -> None:
    """List the subjects with their latest versions, or all versions of SUBJECT."""
    if subject is not None:
        versions = f"subjects/{_path_segment(subject)}/versions"
        schemas = [call_registry("GET", f"{versions}/{number}") for number in call_registry("GET", versions)]
    else:
        schemas = []
        while len(schemas) % PAGE_SIZE == 0 and (
            page := call_registry(
                "GET", f"schemas?subjectPrefix=:*:&latestOnly=true&offset={len(schemas)}&limit={PAGE_SIZE}"
            )
        ):
            schemas += page
    rows = [
        {
            "subject": each["subject"],
            "version": each["version"],
            "id": each["id"],
            "type": each.get("schemaType", "AVRO").lower(),
        }
        for each in schemas
    ]
    show(rows, output, "no schemas yet; add one with `nebula schema register SUBJECT FILE`")


@click.command("show")
@click.argument("subject")
@click.argument("version", default="latest")
@registry_options
def show_(call_registry: CallRegistry, subject: str, version: str) -> None:
    """Print the latest schema of SUBJECT, or its VERSION."""
    text = call_registry("GET", f"subjects/{_path_segment(subject)}/versions/{_path_segment(version)}")["schema"]
    with suppress(ValueError):  # then it is printed as it is stored
        text = json.dumps(json.loads(text, parse_float=_exact_float), indent=2, ensure_ascii=False)
    click.echo("\n".join(printable(line.expandtabs(4)) for line in text.splitlines()))


def _exact_float(text: str) -> float:
    """:raises ValueError: a float would change this number."""
    if not fits_double(text):
        raise ValueError(text)
    return float(text)


@click.command()
@click.argument("level", required=False, type=click.Choice([each.lower() for each in LEVELS], case_sensitive=False))
@click.option("-s", "--subject", help="Apply to this subject only.")
@registry_options
def compatibility(call_registry: CallRegistry, level: str | None, subject: str | None) -> None:
    """Show the compatibility level, which determines the allowed schema changes, or set it to LEVEL."""
    path = "config" if subject is None else f"config/{_path_segment(subject)}"
    if level is not None:
        call_registry("PUT", path, {"compatibility": level.upper()})
    click.echo(call_registry("GET", f"{path}?defaultToGlobal=true")["compatibilityLevel"].lower())


@click.command()
@click.argument("subject")
@click.argument("version", required=False, type=click.IntRange(1))
@click.option(
    "--permanent",
    is_flag=True,
    help="Permanently delete a soft-deleted schema. Records that use it can no longer be decoded.",
)
@click.option("--yes", is_flag=True, help="With --permanent: delete. Without --yes, only show what would be deleted.")
@registry_options
def delete(call_registry: CallRegistry, subject: str, version: int | None, permanent: bool, yes: bool) -> None:
    """Soft-delete SUBJECT, or one VERSION of it. Records that use a soft-deleted schema can still be decoded."""
    path = f"subjects/{_path_segment(subject)}{f'/versions/{version}' if version else ''}"
    if permanent and not yes:
        found = call_registry("GET", f"{path}{'' if version else '/versions'}?deleted=true")
        return advise(
            f"would delete from {subject}: version {version or ', '.join(map(str, found))}. "
            "Records that use it could no longer be decoded; add --yes to do it",
            is_dry_run=True,
        )
    deleted = call_registry("DELETE", f"{path}?permanent={str(permanent).lower()}")
    click.echo(f"deleted from {subject}: version {', '.join(map(str, [deleted] if version else deleted))}", err=True)
