"""RegistryCall: one request of Confluent's API, answered from a `SchemaStore`.
A change is not made here: it is left in `records`.

ACLs are those of the subject's topic: `orders-key` and `orders-value` belong to `orders`, and any other subject to a
topic of its own name. Reading needs DESCRIBE, registering WRITE, deleting DELETE, and configs and modes ALTER_CONFIGS.
A client that may read a schema may also read those that it refers to.
"""

import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from itertools import filterfalse, islice
from typing import Any, NamedTuple, Protocol

from attrs import define

from nebula.schemas import KINDS, RegistryRefusal, SchemaText, compact_json, read_json
from nebula.schemas.contracts import (
    NORMAL_FORMS,
    VERSION,
    configured,
    has_contract_of,
    property_of,
    reserved_names,
    with_version,
)
from nebula.schemas.store import (
    DEFAULT,
    GLOBAL,
    LAST_ID,
    SchemaRecord,
    SchemaStore,
    SchemaVersion,
    content_of,
    context_of,
    guid_of,
    qualified_subject,
)
from nebula.schemas.subject_configs import (
    CONFIGS,
    MAX_CONFIG_LENGTH,
    MODES,
    RECORD_KEYS,
    USUAL,
    checked_config_value,
    without_record_keys,
)

MAX_REQUEST_BYTES, MAX_RECORD_BYTES, MAX_SUBJECT_LENGTH = 2 << 20, 1_000_000, 500
MAX_TOTAL_SCHEMA_BYTES, MAX_SUBJECTS = 128 << 20, 50_000
"""The maximum size of all schemas, and number of subjects including those with only a config.
Every node holds them in memory."""
MAX_LISTED_BYTES = 32 << 20
"""The maximum bytes of schemas in one response, which is built without yielding to the reactor."""
SUBJECTS_PER_TURN = 500
"""The subjects that a listing examines in two or three milliseconds."""
HIGHEST = (1 << 31) - 1
ROUTES = {
    "GET schemas": "schemas", "GET schemas/types": "types", "GET schemas/ids/*": "by_id",
    "GET schemas/guids/*": "by_guid", "GET schemas/ids/*/schema": "text_by_id",
    "GET schemas/ids/*/subjects": "subjects_of", "GET schemas/ids/*/versions": "versions_of",
    "GET subjects": "subjects", "POST subjects/*": "look_up", "DELETE subjects/*": "delete_subject",
    "GET subjects/*/metadata": "having", "GET subjects/*/versions": "versions", "POST subjects/*/versions": "register",
    "GET subjects/*/versions/*": "version", "DELETE subjects/*/versions/*": "delete_version",
    "GET subjects/*/versions/*/schema": "text", "GET subjects/*/versions/*/referencedby": "referrers",
    "POST compatibility/subjects/*/versions": "check", "POST compatibility/subjects/*/versions/*": "check",
    "GET contexts": "contexts",
    "DELETE contexts/*": "delete_context", **{f"{method} {kind}{subject}": f"{method.lower()}_{kind}"
       for method in ("GET", "PUT", "DELETE") for kind in ("config", "mode") for subject in ("", "/*")},
}  # fmt: skip
"""The method of `SubjectCall` or `SettingCall` for each request. It is given what stands for the stars."""
Parse = Callable[..., Awaitable[Any]]
"""Runs a task of `nebula.schemas.__main__`, given its name and arguments."""


class TopicPermissions(Protocol):
    """The caller's permissions on a topic or, without a topic, on the cluster."""

    def may(self, operation: str, topic: str | None) -> bool: ...
    def denied(self, operation: str, topic: str | None) -> str:
        """Record that this permission is missing, and return the error message."""


class RegistryRequest(NamedTuple):
    """A registry request, in a form that can be forwarded between nodes."""

    method: str
    path: Sequence[str]
    query: Mapping[str, list[str]]
    body: str

    def route(self) -> tuple[str, list[str], str]:
        """The handler's method, its arguments, and the path's context or nothing.

        :raises RegistryRefusal: there is no route.
        """
        path, context = list(self.path), ""
        if path[0] == "contexts" and len(path) > 2:
            context, path = "." + path[1].strip(":").removeprefix("."), path[2:]
        others = False
        for route, name in ROUTES.items():
            method, form = route.split()[0], route.split()[1].split("/")
            if len(form) == len(path) and all(want in ("*", part) for want, part in zip(form, path, strict=True)):
                if method == self.method:
                    return name, [part for want, part in zip(form, path, strict=True) if want == "*"], context
                others = True
        raise RegistryRefusal(*((405, "HTTP 405 Method Not Allowed") if others else (404, "HTTP 404 Not Found")))

    @property
    def changes(self) -> bool:
        return self.method in ("PUT", "DELETE") or self.route()[0] == "register"

    @property
    def handler(self) -> type[RegistryCall]:
        return SettingCall if self.route()[0].endswith(("_config", "_mode")) else SubjectCall


@define(eq=False, repr=False, slots=False)
class RegistryCall:
    """One request. The store may change whenever it waits for `parse`: then its `records` must not be written.

    The subclasses have the methods of `ROUTES`, and `RegistryRequest.handler` chooses between them.
    """

    _store: SchemaStore
    _parse: Parse
    _permissions: TopicPermissions
    _request: RegistryRequest
    _rest: Callable[[], Awaitable[None]] | None = None
    """Lets other requests run during a long listing."""

    def __attrs_post_init__(self) -> None:
        self._name, self._arguments, self._named_context = self._request.route()
        self._context = self._named_context or DEFAULT
        self.records: list[SchemaRecord] = []
        """The records that must be in the topic before the response is sent."""

    async def answer(self) -> Any:
        """JSON; a string is sent as it is. :raises RegistryRefusal: with Confluent's code."""
        found = await getattr(self, f"_{self._name}")(*self._arguments)
        if any(len(value or b"") > MAX_RECORD_BYTES for _key, value in self.records):
            raise RegistryRefusal(
                42209, f"The schema is too large: its record may have at most {MAX_RECORD_BYTES:,} bytes"
            )
        return found

    def _query_parameter(self, name: str, usual: str = "") -> str:
        return self._request.query.get(name, [usual])[-1]

    def _flag(self, name: str) -> bool:
        return self._query_parameter(name).lower() == "true"

    def _page[T](self, rows: Iterable[T], maximum: int = HIGHEST) -> list[T]:
        offset, limit = (_number(self._query_parameter(name)) or 0 for name in ("offset", "limit"))
        return list(islice(rows, offset, offset + min(limit or maximum, maximum)))

    def _body(self) -> dict[str, Any]:
        try:
            argument = read_json(self._request.body)
            compact_json(argument).encode()
        except ValueError as wrong:
            raise RegistryRefusal(400, f"The request is not valid JSON: {wrong}") from None
        if not isinstance(argument, dict):
            raise RegistryRefusal(422, "The request is not a JSON object")
        return argument

    def _qualify_subject(self, argument: str) -> str:
        context, name = context_of(argument)
        return qualified_subject(context if argument.startswith((":.", ":*:")) else self._context, name)

    def _subject(self, argument: str, operation: str = "") -> str:
        """Resolve a subject name, and check the permission for it."""
        subject = self._unaliased(self._qualify_subject(argument))
        if operation:
            self._require_permission(operation, subject)
        return subject

    def _unaliased(self, subject: str) -> str:
        """The subject that an alias stands for.
        An alias has its own config and mode, so only `SubjectCall` follows it."""
        return subject

    def _check_subject_name(self, subject: str) -> None:
        """:raises RegistryRefusal: nothing can be kept under this name."""
        context, name = context_of(subject)
        invalid = not subject.isprintable() or len(subject) > MAX_SUBJECT_LENGTH or name in ("__GLOBAL", "__EMPTY")
        reserved = (not name and self._name == "register") or (name and subject.startswith(GLOBAL))
        if invalid or reserved or not re.fullmatch(r"\.[\w.-]*", context):
            raise RegistryRefusal(
                42208, f"The specified subject '{subject[:MAX_SUBJECT_LENGTH]}' is not a valid subject."
            )
        if len(self._store.names) >= MAX_SUBJECTS and subject not in self._store.names and subject not in ("", GLOBAL):
            raise RegistryRefusal(42205, "The registry is full. Delete subjects with permanent=true.")

    def _require_permission(self, operation: str, subject: str) -> None:
        if not self._permissions.may(operation, topic_of(subject)):
            raise RegistryRefusal(40301, self._permissions.denied(operation, topic_of(subject)))

    def _setting(self, kind: str, subject: str) -> dict[str, Any]:
        """The config or mode in effect: a subject's own over its context's, and that over the global one.

        The scope without a name is the default context.
        Only its READONLY_OVERRIDE also applies to other contexts.
        """
        found = dict(USUAL[kind])
        if self._store.settings.get((kind, ""), {}).get("mode") == "READONLY_OVERRIDE" and subject != GLOBAL:
            return {"mode": "READONLY_OVERRIDE"}
        for scope in (GLOBAL, qualified_subject(context_of(subject)[0], ""), subject):
            if found.get("mode") != "READONLY_OVERRIDE":
                found |= without_record_keys(self._store.settings.get((kind, scope), {}))
        return found

    def _writable(self, subject: str) -> str:
        mode = str(self._setting("MODE", subject)["mode"])
        if mode.startswith("READONLY"):
            raise RegistryRefusal(42205, f"Subject {subject or 'null'} is in read-only mode")
        return mode


class SubjectCall(RegistryCall):
    """A request that reads, registers or deletes schemas, subjects or contexts."""

    def _unaliased(self, subject: str) -> str:
        return self._store.unaliased(subject)

    def _candidate_subjects(self, subject: str) -> list[str]:
        """The subjects in which to search for a version.
        A request without a context also finds the subject in other contexts."""
        return [subject] if self._named_context else self._store.namesakes(subject)

    def _may_describe(self, subject: str) -> bool:
        return self._permissions.may("DESCRIBE", topic_of(subject))

    def _readable(self, subject: str, *versions: SchemaVersion | None) -> None:
        """:raises RegistryRefusal: the caller may read neither the subject nor a schema that needs one
        of these versions."""
        level, seen = [each for each in versions if each is not None], set()
        while level and not self._may_describe(subject):
            if any(self._may_describe(each.subject) for each in level):
                return
            seen |= {each[:2] for each in level}
            level = [each for each in self._store.referring(level) if each[:2] not in seen]
        self._require_permission("DESCRIBE", subject)

    def _content(self, subject: str, argument: dict[str, Any]) -> dict[str, Any]:
        """The schema in a request. References to the latest version get its number."""
        try:
            content = content_of(argument | {part: normal(argument.get(part)) for part, normal in NORMAL_FORMS.items()})
        except ValueError as wrong:
            raise RegistryRefusal(42201, f"Invalid schema: {wrong}") from None
        for each, (_name, there, version) in zip(
            content.get("references", ()), self._store.referred(subject, content), strict=True
        ):
            if version == -1 and self._store.versions(there):
                each["version"] = version = self._store.versions(there)[-1].version
            self._readable(there, self._store.subjects.get(there, {}).get(version))
        return content

    # ── reading ─────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _version_response(self, found: SchemaVersion, *left_out: str) -> dict[str, Any]:
        """A version as a response has it, in the format that the request asks for."""
        response = {name: each for name, each in _response(found).items() if name not in left_out}
        if (found.kind, self._query_parameter("format")) in (("PROTOBUF", "serialized"), ("AVRO", "resolved")):
            response["schema"] = await self._parse(
                self._query_parameter("format"), self._store.text(found.subject, found.content)
            )
        return response

    def _all(self, subject: str, deleted: bool) -> list[SchemaVersion]:
        found = self._store.versions(subject, deleted)
        if not found:
            raise RegistryRefusal(40401, f"Subject '{subject}' not found.")
        return found

    def _one(self, subject: str, argument: str, deleted: bool) -> SchemaVersion:
        number, latest = _number(argument), argument.lower() in ("latest", "-1")
        if not number and not latest:
            text = (
                f"The specified version '{argument}' is not a valid version id. "
                "It must be a positive integer, or latest."
            )
            raise RegistryRefusal(42202, text)
        found = [each for each in self._all(subject, deleted) if latest or each.version == number]
        if not found:
            raise RegistryRefusal(40402, f"Version {number} not found.")
        return ([each for each in found if not each.deleted] or found)[-1]

    def _read_one(self, argument: str, version: str) -> SchemaVersion:
        subject, number = self._subject(argument), _number(version)
        having = (
            each
            for each in self._candidate_subjects(subject)
            if any(number in (None, one.version) for one in self._store.versions(each, self._flag("deleted")))
        )
        subject = next(having, subject)
        self._readable(subject, self._store.subjects.get(subject, {}).get(number or 0))
        return self._one(subject, version, self._flag("deleted"))

    def _find_schema(self, name: int | str | None, argument: str) -> list[SchemaVersion]:
        found = self._store.named(name, self._subject(self._query_parameter("subject"))) if name is not None else []
        if not found:
            raise RegistryRefusal(40403, f"Schema {argument} not found")
        try:
            self._readable(found[0].subject, *found)
        except RegistryRefusal:  # counting through the ids must not list the topics that are hidden
            raise RegistryRefusal(
                40301, f"Schema {argument} requires the DESCRIBE permission on a topic that uses it"
            ) from None
        return found

    def _visible_versions(self, versions: Iterable[SchemaVersion]) -> list[SchemaVersion]:
        """The versions that the caller has requested and may see."""
        deleted, only = self._flag("deleted"), self._flag("deletedOnly")
        return [
            each
            for each in versions
            if (each.deleted if only else deleted or not each.deleted) and self._may_describe(each.subject)
        ]

    async def _subjects_with_prefix(self, usual: str) -> AsyncIterator[str]:
        """The subjects with the requested prefix, in order. Others may be registered or deleted meanwhile."""
        context, start = context_of(
            self._qualify_subject(self._query_parameter("subjectPrefix", "" if self._named_context else usual))
        )
        for count, subject in enumerate(sorted(self._store.subjects), 1):
            if count % SUBJECTS_PER_TURN == 0 and self._rest is not None:
                await self._rest()
            within, name = context_of(subject)
            if context in ("*", within) and name.startswith(start) and subject in self._store.subjects:
                yield subject

    async def _types(self) -> Any:
        return list(KINDS)

    async def _schemas(self) -> Any:
        first = -1 if self._flag("latestOnly") else 0
        subjects = [each async for each in self._subjects_with_prefix("")]
        found = (
            each for subject in subjects for each in self._visible_versions(self._store.versions(subject, True))[first:]
        )
        page = self._page(found, 1000)
        if sum(each.size for each in page) > MAX_LISTED_BYTES:
            raise RegistryRefusal(
                42209, "These schemas are too large for one response: request fewer, with offset and limit"
            )
        aliases: dict[str, list[str]] = {}
        for kind, alias in sorted(self._store.settings) if self._flag("aliases") else ():
            if kind == "CONFIG" and (subject := self._subject(alias)) != alias and self._may_describe(alias):
                aliases.setdefault(subject, []).append(alias)
        return [
            _response(each) | ({"aliases": aliases[each.subject]} if each.subject in aliases else {}) for each in page
        ]

    async def _by_id(self, argument: str) -> Any:
        found = self._find_schema(_number(argument), argument)
        highest = {"maxId": self._store.last_ids[context_of(found[0].subject)[0]]} if self._flag("fetchMaxId") else {}
        return await self._one_of(found) | highest

    async def _by_guid(self, argument: str) -> Any:
        return await self._one_of(self._find_schema(argument.lower(), argument))

    async def _one_of(self, versions: list[SchemaVersion]) -> dict[str, Any]:
        """The schema of these versions.
        It names one that the caller may see, and prefers the subject that was asked for."""
        asked = self._subject(self._query_parameter("subject"))
        visible = [each for each in versions if self._may_describe(each.subject)]
        found = min(visible or versions, key=lambda each: (each.subject != asked, each.deleted))
        return await self._version_response(found, "id", *(() if visible else ("subject", "version", "ts", "deleted")))

    async def _text_by_id(self, argument: str) -> Any:
        return (await self._by_id(argument))["schema"]

    async def _subjects_of(self, argument: str) -> Any:
        return self._page(
            sorted({each.subject for each in self._visible_versions(self._find_schema(_number(argument), argument))})
        )

    async def _versions_of(self, argument: str) -> Any:
        found = sorted(each[:2] for each in self._visible_versions(self._find_schema(_number(argument), argument)))
        return self._page({"subject": subject, "version": version} for subject, version in found)

    async def _subjects(self) -> Any:
        found = [
            each
            async for each in self._subjects_with_prefix(":*:")
            if self._visible_versions(self._store.subjects[each].values())
        ]
        return self._page(filterfalse(self._store.versions, found) if self._flag("deletedOnly") else found)

    async def _versions(self, argument: str) -> Any:
        found = self._all(self._subject(argument, "DESCRIBE"), self._flag("deleted") or self._flag("deletedOnly"))
        return self._page(each.version for each in self._visible_versions(found))

    async def _version(self, argument: str, version: str) -> Any:
        return await self._version_response(self._read_one(argument, version))

    async def _text(self, argument: str, version: str) -> Any:
        return (await self._version(argument, version))["schema"]

    async def _referrers(self, argument: str, version: str) -> Any:
        found = self._one(self._subject(argument, "DESCRIBE"), version, True)
        return self._page(sorted({each.id for each in self._store.referring([found]) if not each.deleted}))

    async def _having(self, argument: str) -> Any:
        wanted = dict(zip(self._request.query.get("key", ()), self._request.query.get("value", ()), strict=False))
        for each in reversed(self._all(self._subject(argument, "DESCRIBE"), self._flag("deleted"))):
            if all(property_of(each.content, name) == value for name, value in wanted.items()):
                return await self._version_response(each)
        raise RegistryRefusal(40403, "Schema not found")

    async def _contexts(self) -> Any:
        noted = {name for kind, name in self._store.settings if kind == "CONTEXT"}
        found = {DEFAULT, *noted, *(context_of(each)[0] for each in self._store.subjects)}
        prefix = self._query_parameter("contextPrefix").strip(":").removeprefix(".")
        return self._page(sorted(each for each in found if each[1:].startswith(prefix)))

    # ── schemas that are sent ───────────────────────────────────────────────────────────────────────────────────────

    async def _canonicalize(self, subject: str, content: dict[str, Any]) -> tuple[dict[str, Any], SchemaVersion | None]:
        """A schema as it is to be kept, and the newest version of the subject that is the same schema."""
        normalize = self._flag("normalize") or self._setting("CONFIG", subject).get("normalize") is True
        if normalize and "references" in content:
            content["references"].sort(key=lambda each: each["name"])
        stored, digest = await self._parse("spell", self._store.text(subject, content), normalize)
        content = content | {"schema": stored}
        references = sorted(self._store.referred(subject, content))
        resolved = not references and "schemaType" not in content  # serializers for Java write Avro's references out
        candidates = [
            each
            for each in reversed(self._store.versions(subject, self._name == "look_up" and self._flag("deleted")))
            if each.kind == content.get("schemaType", "AVRO")
            and (resolved or sorted(self._store.referred(subject, each.content)) == references)
            and has_contract_of(each.content, content)
        ]
        for each in candidates:
            if each.content["schema"] == stored and ("references" in each.content) == bool(references):
                return content, each
        for each in candidates:  # another registry, or another client, may have spelt it otherwise
            try:
                if await self._parse("digest", self._store.text(subject, each.content), normalize) == digest:
                    return content, each
            except RegistryRefusal as refused:
                if refused.number != 42201:
                    raise
        return content, None

    async def _incompatibilities(
        self, subject: str, content: dict[str, Any], earlier: list[SchemaVersion]
    ) -> list[str]:
        """Why a schema may not follow these versions."""
        config = self._setting("CONFIG", subject)
        level, group = str(config["compatibilityLevel"]), config.get("compatibilityGroup")
        earlier = [
            each for each in earlier if not group or property_of(each.content, group) == property_of(content, group)
        ]
        new = self._store.text(subject, content)
        for each in reversed([] if level == "NONE" else earlier if level.endswith("TRANSITIVE") else earlier[-1:]):
            old, found = self._store.text(subject, each.content), list[str]()
            directions: list[tuple[SchemaText, SchemaText, str]] = [
                *[(new, old, f"The new schema cannot read version {each.version}")] * (not level.startswith("FORWARD")),
                *[(old, new, f"Version {each.version} cannot read the new schema")]
                * (not level.startswith("BACKWARD")),
            ]
            for reader, writer, description in directions:
                for kind, text in await self._parse(
                    "compare", reader, writer, config.get("compatibilityPolicy") == "LENIENT"
                ):
                    found.append(_reason(kind, f"{description}. {text}"))
            if found:
                return [*found, f"{{oldSchemaVersion: {each.version}}}", f"{{compatibility: '{level}'}}"]
        return []

    async def _validate(self, subject: str, content: dict[str, Any]) -> None:
        """:raises RegistryRefusal: it may not be registered as a new schema."""
        config = self._setting("CONFIG", subject)
        if config.get("validateNewSchemas") is False:
            return
        fields = await self._parse("validate", self._store.text(subject, content))
        if config.get("validateFields") is True:
            reserved = reserved_names(content)
            for name in sorted(reserved.intersection(fields)):
                raise RegistryRefusal(42201, f"Invalid schema: the name of its field {name} is reserved")
            for latest in self._store.versions(subject)[-1:]:
                for name in sorted(reserved_names(latest.content) - reserved):
                    raise RegistryRefusal(42201, f"Invalid schema: the name {name} must stay reserved")

    async def _look_up(self, argument: str) -> Any:
        subject = self._subject(argument, "DESCRIBE")
        existing = [
            each for each in self._candidate_subjects(subject) if self._store.versions(each, self._flag("deleted"))
        ]
        self._all(next(iter(existing), subject), self._flag("deleted"))
        for each in existing:
            try:
                _content, same = await self._canonicalize(each, self._content(each, self._body()))
            except RegistryRefusal as refused:  # its references may exist in a later context
                if refused.number != 42201 or len(existing) == 1:
                    raise
                continue
            if same is not None:
                return await self._version_response(same)
        raise RegistryRefusal(40403, "Schema not found")

    async def _check(self, argument: str, version: str = "") -> Any:
        subject = self._subject(argument, "DESCRIBE")
        earlier = self._store.versions(subject)
        if not earlier and _number(version):
            raise RegistryRefusal(40402, f"Version {version} not found.")
        if version and (earlier or version.lower() not in ("latest", "-1")):
            earlier = [self._one(subject, version, False)]
        sent = self._content(subject, self._body())
        content, same = await self._canonicalize(subject, sent)
        content = self._with_inherited_fields(subject, content)
        try:
            if same is None:
                await self._validate(subject, content | {"schema": sent["schema"]})
            found = await self._incompatibilities(subject, content, earlier)
        except RegistryRefusal as refused:
            if refused.number != 42201:
                raise
            found = [_reason("INVALID_SCHEMA", str(refused))]
        return {"is_compatible": not found} | ({"messages": found} if self._flag("verbose") else {})

    def _with_inherited_fields(self, subject: str, content: dict[str, Any]) -> dict[str, Any]:
        """A schema with the metadata and rules of the latest version if it has none,
        and with those of the subject's config."""
        before = next((each.content for each in self._store.versions(subject)[-1:]), {})
        try:
            return configured(
                {name: before[name] for name in NORMAL_FORMS if name in before} | content,
                self._setting("CONFIG", subject),
            )
        except ValueError as wrong:
            raise RegistryRefusal(42201, f"Invalid schema: {wrong}") from None

    def _to_register(self, subject: str) -> dict[str, Any]:
        """The request's body. With metadata or rules and no schema, it means the latest schema."""
        body = self._body()
        latest = self._store.versions(subject)[-1:]
        if latest and body.get("schema") in (None, "") and any(body.get(part) for part in NORMAL_FORMS):
            return body | {name: latest[0].content.get(name) for name in ("schema", "schemaType", "references")}
        return body

    async def _register(self, argument: str) -> Any:
        subject = self._subject(argument, "WRITE")
        body = self._to_register(subject)
        number, version = (_requested_number(body, name) for name in ("id", "version"))
        self._check_subject_name(subject)
        sent = self._content(subject, body)
        config = self._setting("CONFIG", subject)
        if not number and any(config.get(name) for name, kind in CONFIGS.items() if kind is dict):
            sent = with_version(self._with_inherited_fields(subject, sent), None)
        content, same = await self._canonicalize(subject, sent)
        if same is not None and number in (0, same.id) and version in (0, same.version):
            return await self._version_response(same, "subject", "ts", "deleted")
        importing, context = self._writable(subject) == "IMPORT", context_of(subject)[0]
        if importing != bool(number):
            raise RegistryRefusal(42205, f"Subject {subject} is not in {'import' if number else 'read-write'} mode")
        following = max(self._store.subjects.get(subject, ()), default=0) + 1
        if not importing:
            content = self._next_version(subject, content, version, following)
            if same is None:
                await self._validate(subject, content | {"schema": sent["schema"]})
            if found := await self._incompatibilities(subject, content, self._store.versions(subject)):
                text = f'Schema being registered is incompatible with an earlier schema for subject "{subject}"'
                raise RegistryRefusal(409, f"{text}, details: [{', '.join(found)}]")
        # Earlier releases and other registries may have stored the text as it was sent.
        as_sent = content | {"schema": sent["schema"]}
        stored = (each for form in (content, as_sent) for each in self._store.having(guid_of(form), context))
        twins = [each for each in stored if _is_same(each.content, content) and number in (0, each.id)]
        if twins:
            new = twins[0]._replace(subject=subject, version=version or following, deleted=False)
        else:
            content = as_sent if importing and body.get("guid") == guid_of(as_sent) else content
            number = number or self._store.last_ids.get(context, 0) + 1
            new = SchemaVersion(subject, version or following, number, guid_of(content), False, content)
        self._add(new)
        return await self._version_response(new, "subject", "ts", "deleted")

    def _next_version(self, subject: str, content: dict[str, Any], named: int, following: int) -> dict[str, Any]:
        """A schema with the metadata of the subject's version `following`.

        :param named: the version in the request, or 0.
        """
        if named not in (0, following):
            raise RegistryRefusal(42201, "Invalid schema: its version is not one more than the previous version")
        content = self._with_inherited_fields(subject, content)
        return with_version(content, following) if named or property_of(content, VERSION) is not None else content

    def _add(self, new: SchemaVersion) -> None:
        store, context = self._store, context_of(new.subject)[0]
        if any(each.content != new.content for each in store.having(new.id, context)) or max(new[1:3]) > HIGHEST:
            raise RegistryRefusal(42205, f"Overwrite new schema with id {new.id} is not permitted.")
        if store.subjects.get(new.subject, {}).get(new.version, new).id != new.id:
            raise RegistryRefusal(42205, f"Version {new.version} of subject {new.subject} is a different schema.")
        if store.size > MAX_TOTAL_SCHEMA_BYTES:
            raise RegistryRefusal(42205, "The registry is full. Delete subjects with permanent=true.")
        if context != DEFAULT and ("CONTEXT", context) not in store.settings:
            self.records.append(store.record("CONTEXT", context, {"tenant": "default", "context": context}))
        self.records.append(store.record("SCHEMA", new.subject, new.value(), new.version))
        for each in store.versions(new.subject, True):  # it comes back, and its id finds it under the new version
            if each.deleted and each.id == new.id and each.version < new.version and not store.referring([each]):
                self.records.append(store.record("SCHEMA", each.subject, None, each.version))

    # ── deleting ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _deletable(self, subject: str, versions: list[SchemaVersion]) -> None:
        """Check that the versions can be deleted.
        A referenced version must stay as long as its referrer can be looked up by ID."""
        self._writable(subject)
        deleting, permanent = {each[:2] for each in versions}, self._flag("permanent")
        found = [
            each.id
            for each in self._store.referring(versions)
            if each[:2] not in deleting and (permanent or not each.deleted)
        ]
        if found:
            raise RegistryRefusal(
                42206, f"One or more references exist to the schema {subject}: from the ids {found[:20]}."
            )

    def _delete_permanently(self, subject: str, versions: list[SchemaVersion]) -> None:
        context = context_of(subject)[0]
        last = self._store.record("NOOP", qualified_subject(context, LAST_ID), {"id": self._store.last_ids[context]})
        self.records += [last, *(self._store.record("SCHEMA", subject, None, each.version) for each in versions)]

    def _unset(self, subject: str) -> None:
        """Remove the config and the mode of a subject whose last version is deleted permanently."""
        self.records += [
            self._store.record(kind, subject, None) for kind in USUAL if (kind, subject) in self._store.settings
        ]

    async def _delete_subject(self, argument: str) -> Any:
        subject, permanent = self._subject(argument, "DELETE"), self._flag("permanent")
        versions, living = self._all(subject, True), self._store.versions(subject)
        if permanent and living:
            raise RegistryRefusal(40405, f"Subject '{subject}' was not deleted first before being permanently deleted")
        if not permanent and not living:
            raise RegistryRefusal(
                40404, f"Subject '{subject}' was soft deleted.Set permanent=true to delete permanently"
            )
        self._deletable(subject, living or versions)
        if permanent:
            self._delete_permanently(subject, versions)
            self._unset(subject)
        else:
            self.records.append(
                self._store.record("DELETE_SUBJECT", subject, {"subject": subject, "version": versions[-1].version})
            )
        return [each.version for each in living or versions]

    async def _delete_version(self, argument: str, version: str) -> Any:
        subject, permanent = self._subject(argument, "DELETE"), self._flag("permanent")
        found = self._one(subject, version, permanent or bool(_number(version)))
        name = f"Subject '{subject}' Version {found.version}"
        if permanent and not found.deleted:
            raise RegistryRefusal(40407, f"{name} was not deleted first before being permanently deleted")
        if found.deleted and not permanent:
            raise RegistryRefusal(40406, f"{name} was soft deleted.Set permanent=true to delete permanently")
        self._deletable(subject, [found])
        if permanent:
            self._delete_permanently(subject, [found])
            if self._store.versions(subject, True) == [found]:
                self._unset(subject)
        else:
            self.records.append(
                self._store.record("SCHEMA", subject, found._replace(deleted=True).value(), found.version)
            )
        return found.version

    async def _delete_context(self, argument: str) -> Any:
        context = "." + argument.strip(":").removeprefix(".")
        self._require_permission("ALTER_CONFIGS", "")
        if any(context_of(each)[0] == context for each in self._store.subjects):
            raise RegistryRefusal(42211, f"The specified context '{context}' is not empty.")
        if ("CONTEXT", context) in self._store.settings:
            self.records.append(self._store.record("CONTEXT", context, None))


class SettingCall(RegistryCall):
    """A request that reads or changes a config or a mode."""

    def _get(self, kind: str, argument: str, operation: str = "") -> tuple[str, dict[str, Any]]:
        subject = self._subject(argument, operation or ("DESCRIBE" if context_of(argument)[1] else ""))
        if (
            subject not in ("", GLOBAL)
            and (kind, subject) not in self._store.settings
            and (operation or not self._flag("defaultToGlobal"))
        ):
            number, what = (40408, "compatibility") if kind == "CONFIG" else (40409, "mode")
            raise RegistryRefusal(
                40401 if operation else number, f"Subject '{subject}' does not have subject-level {what} configured"
            )
        return subject, self._setting(kind, subject)

    async def _get_config(self, argument: str = "") -> Any:
        return self._get("CONFIG", argument)[1]

    async def _get_mode(self, argument: str = "") -> Any:
        return self._get("MODE", argument)[1]

    async def _delete_config(self, argument: str = "") -> Any:
        subject, before = self._get("CONFIG", argument, "ALTER_CONFIGS")
        self._writable(subject)
        self.records.append(self._store.record("CONFIG", subject, None))
        return before

    async def _delete_mode(self, argument: str = "") -> Any:
        subject, before = self._get("MODE", argument, "ALTER_CONFIGS")
        scopes = [subject]
        context, name = context_of(subject)
        if self._flag("recursive") and not name:
            modes = (each for kind, each in self._store.settings if kind == "MODE" and each != subject)
            scopes += [each for each in modes if context_of(each)[0] == context]
        self.records += [self._store.record("MODE", each, None) for each in scopes]
        return before

    async def _put_config(self, argument: str = "") -> Any:
        subject, body = self._subject(argument, "ALTER_CONFIGS"), self._body()
        if body.get("compatibility") is None and "compatibilityLevel" in body:
            body["compatibility"] = body["compatibilityLevel"]
        changes = {
            name: checked_config_value(name, value)
            for name, value in body.items()
            if name not in ("compatibilityLevel", *RECORD_KEYS) and (value or name in CONFIGS)
        }
        self._check_subject_name(subject)
        self._writable(subject)
        config = self._store.settings.get(("CONFIG", subject), {"subject": subject} if subject else {}) | {
            "compatibilityLevel" if name == "compatibility" else name: value for name, value in changes.items()
        }
        config = {name: value for name, value in config.items() if value is not None}
        if len(compact_json(config)) > MAX_CONFIG_LENGTH:
            raise RegistryRefusal(42203, f"Invalid config: it may have at most {MAX_CONFIG_LENGTH:,} characters")
        self.records.append(self._store.record("CONFIG", subject, config))
        return without_record_keys(changes)

    async def _put_mode(self, argument: str = "") -> Any:
        subject, mode = self._subject(argument, "ALTER_CONFIGS"), str(self._body().get("mode")).upper()
        if mode not in MODES:
            raise RegistryRefusal(42204, f"Invalid mode. Valid values are {', '.join(MODES)}")
        self._check_subject_name(subject)
        if mode == "IMPORT":
            self._require_permission("ALTER_CONFIGS", "")  # a client that chooses IDs could exhaust them
        if mode == "IMPORT" and self._setting("MODE", subject)["mode"] != mode and not self._flag("force"):
            there = (each.subject for each in self._store.everything() if not each.deleted)
            if any(subject in (each, qualified_subject(context_of(each)[0], ""), GLOBAL) for each in there):
                raise RegistryRefusal(42205, "Cannot import since found existing subjects")
        self.records.append(
            self._store.record("MODE", subject, ({"subject": subject} if subject else {}) | {"mode": mode})
        )
        return {"mode": mode}


def topic_of(subject: str) -> str | None:
    """The topic whose ACLs apply to a subject; None for a whole context."""
    return re.sub(r"(?<=.)-(key|value)$", "", context_of(subject)[1]) or None


def _number(argument: str) -> int | None:
    return int(argument) if re.fullmatch(r"[0-9]{1,10}", argument) and int(argument) <= HIGHEST else None


def _requested_number(body: dict[str, Any], name: str) -> int:
    """An id or a version that a request names; 0 if it leaves that to the registry."""
    argument = body.get(name) or 0
    if type(argument) is not int or argument > HIGHEST:
        raise RegistryRefusal(42201, f"Invalid schema: its {name} must be a number no greater than {HIGHEST}")
    return max(0, argument)


def _response(version: SchemaVersion) -> dict[str, Any]:
    return version.value() | {"schemaType": version.kind} | ({"ts": version.timestamp} if version.timestamp > 0 else {})


def _reason(kind: str, description: str) -> str:
    return f"{{errorType:'{kind}', description:'{description}'}}"


def _is_same(stored: dict[str, Any], content: dict[str, Any]) -> bool:
    """Whether a stored schema is this one, apart from its spelling, given that their GUIDs agree."""
    return stored.get("schemaType") == content.get("schemaType") and has_contract_of(stored, content)
