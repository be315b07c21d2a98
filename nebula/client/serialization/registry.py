"""A blocking client of a schema registry. The asyncio and Twisted clients call it in a worker thread."""

import base64
import json
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from itertools import count
from typing import Any
from urllib.parse import SplitResult, quote, unquote, urlsplit

from nebula.client.core.settings import Settings
from nebula.errors.client import RegistryUnavailable, SchemaRefused
from nebula.schemas import ParsedSchema, RegistryRefusal, SchemaText, parsed

MEDIA_TYPE = "application/vnd.schemaregistry.v1+json"
MAX_RESPONSE_BYTES = 16 << 20
"""Larger than any schema that a registry stores in one record."""
MAX_CACHED_SCHEMAS = 1000
"""The maximum number of schemas that a client keeps for decoding. The oldest is dropped first."""
MAX_REFERENCES = 1000
"""The maximum number of schemas that one schema may refer to, directly or indirectly."""
SCHEMA_NOT_FOUND = 40403
"""Confluent's error code for an unknown schema ID."""
TRANSIENT = {408, 429, 500, 502, 503, 504}
"""HTTP statuses after which another attempt can succeed."""
Reference = Mapping[str, Any]
"""A schema that another one refers to: `name`, `subject` and `version`."""


class RegistryClient:
    """Registers and fetches schemas. Threads may share it: it keeps no connection."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._urls = [urlsplit(each.strip()) for each in settings.registry_url.split(",")]
        self._cache: dict[int | str, ParsedSchema] = {}

    def cached(self, schema_id: int | str) -> ParsedSchema | None:
        """The schema with this id or GUID, if it has been fetched before."""
        return self._cache.get(schema_id)

    def by_id(self, schema_id: int | str, deadline: float) -> ParsedSchema | None:
        """The schema with this id or GUID; None if the registry does not have it."""
        path = f"schemas/{'ids' if isinstance(schema_id, int) else 'guids'}/{schema_id}"
        try:
            found = self.request("GET", path, None, deadline)
        except SchemaRefused as refusal:
            if refusal.registry_code == SCHEMA_NOT_FOUND:
                return None
            raise
        schema = parse(self.text_of(found, deadline))
        for oldest in list(self._cache)[: 1 - MAX_CACHED_SCHEMAS]:
            self._cache.pop(oldest, None)
        self._cache[schema_id] = schema
        return schema

    def version(self, subject: str, version: int | str, deadline: float, deleted: bool = False) -> Mapping[str, Any]:
        """One version of a subject, with `id`, `schema`, `schemaType` and `references`."""
        path = f"subjects/{quote(subject, safe='')}/versions/{version}{'?deleted=true' if deleted else ''}"
        return self.request("GET", path, None, deadline)

    def register(self, subject: str, schema: Mapping[str, Any], deadline: float) -> int:
        """Add a schema to a subject unless it is there already, and return its id."""
        found = self.request("POST", f"subjects/{quote(subject, safe='')}/versions", schema, deadline)
        refuse_encryption(subject, found)
        return _required_field(found, "id", int)

    def look_up(self, subject: str, schema: Mapping[str, Any], deadline: float) -> tuple[int, int]:
        """The id and version that a schema has in a subject."""
        found = self.request("POST", f"subjects/{quote(subject, safe='')}", schema, deadline)
        refuse_encryption(subject, found)
        return _required_field(found, "id", int), _required_field(found, "version", int)

    def text_of(self, schema: Mapping[str, Any], deadline: float) -> SchemaText:
        """A schema in the form of the registry's API, with the texts of all that it refers to."""
        imports: dict[str, str] = {}
        self._add_imports(schema.get("references") or (), imports, set(), deadline)
        return SchemaText(
            schema.get("schemaType") or "AVRO", _required_field(schema, "schema", str), tuple(imports.items())
        )

    def _add_imports(
        self, references: Sequence[Reference], imports: dict[str, str], seen: set[str], deadline: float
    ) -> None:
        """Add each referenced schema to `imports`, after those that it needs itself."""
        for reference in references:
            name = _required_field(reference, "name", str)
            if name in seen:
                continue
            seen.add(name)
            if len(seen) > MAX_REFERENCES:
                raise SchemaRefused(f"the schema refers to more than {MAX_REFERENCES} others")
            found = self.version(
                _required_field(reference, "subject", str),
                _required_field(reference, "version", int),
                deadline,
                deleted=True,
            )
            self._add_imports(found.get("references") or (), imports, seen, deadline)
            imports[name] = _required_field(found, "schema", str)

    def request(self, method: str, path: str, body: object, deadline: float) -> Mapping[str, Any]:
        """Send a request to each URL in turn until one responds. All requests here are idempotent.

        :param deadline: on the monotonic clock.
        :raises SchemaRefused: the registry refuses it. :raises RegistryUnavailable: no URL responded in time.
        """
        failures: dict[str, str] = {}
        for attempt in count():
            urls = self._urls
            for index, url in enumerate(urls):
                address = url.netloc.rpartition("@")[2]
                try:
                    status, content = self._exchange(url, method, path, body, deadline)
                except ssl.SSLCertVerificationError as error:
                    raise SchemaRefused(
                        f"{address}: {error.verify_message}. Set registry_ssl_context to trust its certificate"
                    ) from None
                except (OSError, HTTPException) as error:
                    failures[address] = str(error) or type(error).__name__
                    continue
                if status not in TRANSIENT:
                    self._urls = urls[index:] + urls[:index]
                    return _parse_response(f"{method} /{path} at {address}", status, content)
                failures[address] = f"HTTP {status} {content[:200].decode(errors='replace')}"
            pause = min(self._settings.retry_max, self._settings.retry_first * 2.0 ** min(attempt, 16))
            if time.monotonic() + pause >= deadline:
                break
            time.sleep(pause)
        raise RegistryUnavailable("; ".join(f"{address}: {reason}" for address, reason in failures.items()))

    def _exchange(self, url: SplitResult, method: str, path: str, body: object, deadline: float) -> tuple[int, bytes]:
        settings = self._settings
        time_per_url = (deadline - time.monotonic()) / len(self._urls)  # a silent URL must leave time for the others
        timeout = min(settings.request_timeout, max(settings.retry_first, time_per_url))
        token = settings.registry_token
        authorization = f"Bearer {_current_token(token)}" if token else ""
        return send_registry_request(url, method, path, body, authorization, timeout, settings.registry_ssl_context)


def basic_authorization(user: str, password: str) -> str:
    """The value of the header Authorization for a user's password."""
    return f"Basic {base64.b64encode(f'{user}:{password}'.encode()).decode()}"


def send_registry_request(
    url: SplitResult,
    method: str,
    path: str,
    body: object,
    authorization: str,
    timeout: float,
    tls: ssl.SSLContext | None,
) -> tuple[int, bytes]:
    """Send one request to one registry, and return the response's status and body.
    Redirects are not followed, so credentials go only to that host.

    :param authorization: the header's value. If it is empty, the credentials in the URL are used.
    :raises OSError, HTTPException: there is no response.
    """
    connection = (
        HTTPSConnection(url.hostname or "", url.port or 443, timeout=timeout, context=tls)
        if url.scheme == "https"
        else HTTPConnection(url.hostname or "", url.port or 80, timeout=timeout)
    )
    if url.username and not authorization:
        authorization = basic_authorization(unquote(url.username), unquote(url.password or ""))
    headers = {"Accept": MEDIA_TYPE, "Content-Type": MEDIA_TYPE} | (
        {"Authorization": authorization} if authorization else {}
    )
    with closing(connection):
        connection.request(
            method, f"{url.path.rstrip('/')}/{path}", None if body is None else json.dumps(body), headers
        )
        response = connection.getresponse()
        return response.status, response.read(MAX_RESPONSE_BYTES)


def _current_token(source: str | Callable[[], str]) -> str:
    """The token of `registry_token`, without the line break that ends a token's file.

    :raises OSError: no valid token is available.
        The request is retried as in an outage, because the record is not at fault.
    """
    try:
        token = str(source() if callable(source) else source).strip()
    except Exception as error:
        raise OSError(f"registry_token raised {type(error).__name__}: {error}") from error
    if not (token.isascii() and token.isprintable()):  # the error of http.client would quote the token
        raise OSError("registry_token has characters that a bearer token cannot have")
    return token


def _parse_response(request: str, status: int, content: bytes) -> Mapping[str, Any]:
    try:
        found = json.loads(content)
    except ValueError, RecursionError:
        found = None
    if status == 200 and isinstance(found, dict):
        return found
    if isinstance(found, dict) and "message" in found:
        raise SchemaRefused(f"{request}: {found['message']}", registry_code=found.get("error_code", status))
    raise SchemaRefused(
        f"{request}: HTTP {status} without a registry's response. Check registry_url", registry_code=status
    )


def refuse_encryption(subject: str, version: Mapping[str, Any]) -> None:
    """:raises SchemaRefused: the version's rules encrypt values, which a serializer would store in the clear."""
    rules = version.get("ruleSet") or {}
    for rule in (*(rules.get("domainRules") or ()), *(rules.get("encodingRules") or ())):
        if str(rule.get("type")).startswith("ENCRYPT") and not rule.get("disabled"):
            raise SchemaRefused(
                f"{subject!r} has the encryption rule {rule.get('name')!r}, which this client cannot apply. "
                "Encode its values with Confluent's serializer"
            )


def _required_field(response: Any, name: str, kind: type) -> Any:
    found = response.get(name) if isinstance(response, Mapping) else None
    if not isinstance(found, kind):
        raise SchemaRefused(f"the registry's response has no {name}. Check registry_url")
    return found


def parse(text: SchemaText) -> ParsedSchema:
    """:raises SchemaRefused: the schema is invalid or of an unknown type, or the extra `schemas` is missing."""
    if text.kind not in ("AVRO", "JSON", "PROTOBUF"):
        raise SchemaRefused(f"the schema has the unknown type {text.kind!r}")
    try:
        return parsed(text)
    except RegistryRefusal as refusal:
        raise SchemaRefused(str(refusal), registry_code=refusal.number) from None
