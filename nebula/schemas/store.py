"""The schema registry's state, as the records of the topic `_schemas` describe it.
Keys and values are JSON, in the form of Confluent's registry.

A subject in another context than the default one is named `:.context:subject`. Each context has ids of its own.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from hashlib import md5
from typing import Any, NamedTuple
from uuid import UUID

from nebula.schemas import KINDS, RegistryRefusal, SchemaText, compact_json, read_json
from nebula.schemas.contracts import NORMAL_FORMS, hashed_texts

SCHEMAS_TOPIC = "_schemas"
DEFAULT = "."
"""The context of subjects that name none."""
GLOBAL = ":.__GLOBAL:"
"""The scope of the config and the mode that apply to all contexts."""
LAST_ID = "__last_id"
"""The subject of a record that other registries ignore.
It keeps the highest id when its schema is deleted permanently."""
ID_EPOCH_S = 1_767_225_600
"""The start of 2026, from which a copy of a registry derives its next ID. IDs have 31 bits, which last for 68 years."""
MIN_SKIPPED = 100_000
"""The IDs that a copy skips at least, for a registry whose IDs are ahead of the clock."""
MAX_IMPORTS, MAX_IMPORTED_LENGTH = 200, 8 << 20
"""The maximum number of schemas that one may reference, directly or not, and their total length in characters."""
SchemaRecord = tuple[bytes, bytes | None]
"""Key and value."""


def context_of(subject: str) -> tuple[str, str]:
    """A subject's context, and its name in there."""
    if not subject.startswith((":.", ":*:")):
        return DEFAULT, subject
    context, _, name = subject[1:].partition(":")
    return context, name


def qualified_subject(context: str, name: str) -> str:
    """The subject of this name in a context."""
    return name if context == DEFAULT else f":{context}:{name}"


class SchemaVersion(NamedTuple):
    """One version of a subject."""

    subject: str
    version: int
    id: int
    guid: str
    """A digest of the schema, by which records may name it in a header."""
    deleted: bool
    """Whether the version is soft-deleted. Its ID still resolves."""
    content: dict[str, Any]
    """The schema's defining fields: `schema`, and `schemaType`, `references`, `metadata` and `ruleSet` if present."""
    timestamp: int = 0
    """The timestamp of the version's record, in milliseconds; 0 if it is unknown."""

    @property
    def kind(self) -> str:
        return str(self.content.get("schemaType", "AVRO"))

    @property
    def size(self) -> int:
        """About how many bytes of memory it takes."""
        return 2000 + sum(len(each) if isinstance(each, str) else 10 * len(str(each)) for each in self.content.values())

    def value(self) -> dict[str, Any]:
        """The version as the value of its record."""
        head = {"subject": self.subject, "version": self.version, "id": self.id, "guid": self.guid}
        return head | self.content | {"deleted": self.deleted}


def content_of(source: dict[str, Any]) -> dict[str, Any]:
    """Extract a schema's defining fields from a request or a record. :raises ValueError: they are malformed."""
    content = {name: source[name] for name in ("schemaType", "references", "metadata", "ruleSet") if source.get(name)}
    kind, references = content.get("schemaType", "AVRO"), content.get("references", [])
    if not isinstance(source.get("schema"), str) or not source["schema"].strip():
        raise ValueError("`schema` must be a non-empty string")
    if not isinstance(kind, str) or kind not in KINDS:
        raise ValueError(f"`schemaType` must be one of {', '.join(KINDS)}")
    form = {"name": str, "subject": str, "version": int}
    if not isinstance(references, list) or not all(
        isinstance(each, dict) and all(type(each.get(name)) is wanted for name, wanted in form.items())
        for each in references
    ):
        raise ValueError("each of `references` must have a name, a subject and a version")
    if not all(isinstance(content.get(name, {}), dict) for name in ("metadata", "ruleSet")):
        raise ValueError("`metadata` and `ruleSet` must be objects")
    if not isinstance(content.get("metadata", {}).get("properties") or {}, dict):
        raise ValueError("the `properties` of `metadata` must be an object")
    if references:
        content["references"] = [{name: each[name] for name in form} for each in references]
    return {name: each for name, each in content.items() if each != "AVRO"} | {"schema": source["schema"]}


def guid_of(content: dict[str, Any]) -> str:
    """The digest that Confluent's registry computes for a schema."""
    digest = md5(content["schema"].encode(), usedforsecurity=False)
    for each in content.get("references", ()):
        digest.update(f"{each['name']}{each['subject']}".encode() + (each["version"] & 0xFFFFFFFF).to_bytes(4))
    for part in (part for part in NORMAL_FORMS if part in content):
        digest.update("".join(hashed_texts(part, content[part])).encode())
    return str(UUID(bytes=digest.digest()))


def _lookup_keys(version: SchemaVersion) -> set[tuple[str, int | str]]:
    """The keys that find a version: its context with its ID and with its GUID.
    Release 0.2.0 stored other GUIDs for schemas with metadata or rules, and both find it."""
    names: set[int | str] = {
        version.id,
        version.guid,
        *([guid_of(version.content)] if version.content.keys() & NORMAL_FORMS else []),
    }
    return {(context_of(version.subject)[0], name) for name in names}


class SchemaStore:
    """The registry's state, which is built by applying its topic's records in order."""

    def __init__(self) -> None:
        self.subjects: dict[str, dict[int, SchemaVersion]] = {}
        self.settings: dict[tuple[str, str], dict[str, Any]] = {}
        """Configs and modes, keyed by CONFIG or MODE and the subject (empty for the whole registry);
        contexts, by CONTEXT and name."""
        self.names = Counter[str]()
        """The subjects and contexts that have versions or settings, with the number of these."""
        self.last_ids: dict[str, int] = {}
        """The highest schema ID that each context has ever had."""
        self.size = 0
        """About how much memory all versions take."""
        self._referrers: dict[tuple[str, int | str], dict[tuple[str, int], None]] = {}
        """Subjects and versions, by context and id, and by context and guid."""
        self._keys: dict[tuple[str, str, int], bytes] = {}
        """The keys as other registries have encoded them.

        Compaction compares bytes, so a tombstone must use the same.
        """

    def apply(self, key: bytes | None, value: bytes | None, timestamp: int = 0) -> bool:
        """Apply the next record. Return False if it is malformed, and was ignored."""
        try:
            named, source = read_json(key or b""), None if value is None else dict(read_json(value))
            kind, version = named["keytype"], named.get("version", 0)
            subject = named.get("context" if kind == "CONTEXT" else "subject") or ""
            if not isinstance(subject, str) or type(version) is not int:
                return False
            compact_json([named, source]).encode()
            self._apply(kind, subject, version, source, timestamp)
        except ValueError, TypeError, KeyError, AttributeError:
            return False
        if source is None:
            self._keys.pop((kind, subject, version), None)
        elif kind in ("SCHEMA", "CONFIG", "MODE", "CONTEXT"):
            self._keys[kind, subject, version] = key or b""
        return True

    def _apply(self, kind: str, subject: str, version: int, source: dict[str, Any] | None, timestamp: int) -> None:
        context = context_of(subject)[0]
        if kind == "SCHEMA" and source is not None:
            content, number = content_of(source), int(source["id"])
            guid = str(UUID(source["guid"])) if source.get("guid") else guid_of(content)
            self._put(SchemaVersion(subject, version, number, guid, source.get("deleted") is True, content, timestamp))
        elif kind == "SCHEMA":
            self._remove(subject, version)
        elif kind in ("CONFIG", "MODE", "CONTEXT"):
            self._count(subject, (source is not None) - (self.settings.pop((kind, subject), None) is not None))
            if source is not None:
                self.settings[kind, subject] = source
        elif source is None:
            return
        elif kind == "DELETE_SUBJECT":
            for each in [each for each in self.versions(subject) if each.version <= source["version"]]:
                self._put(each._replace(deleted=True))
        elif kind == "CLEAR_SUBJECT":
            for each in [each for each in self.everything() if each.deleted and subject in ("", each.subject)]:
                self._remove(each.subject, each.version)
        elif kind == "NOOP" and subject == qualified_subject(context, LAST_ID):
            self.last_ids[context] = max(self.last_ids.get(context, 0), int(source["id"]))

    def _count(self, name: str, change: int) -> None:
        self.names[name] += change
        if not self.names[name] or name in ("", GLOBAL):
            del self.names[name]

    def _put(self, new: SchemaVersion) -> None:
        self._remove(new.subject, new.version)
        context = context_of(new.subject)[0]
        self.subjects.setdefault(new.subject, {})[new.version] = new
        self.last_ids[context] = max(self.last_ids.get(context, 0), new.id)
        self.size += new.size
        self._count(new.subject, 1)
        for key in _lookup_keys(new):
            self._referrers.setdefault(key, {})[new.subject, new.version] = None

    def _remove(self, subject: str, version: int) -> None:
        old = self.subjects.get(subject, {}).pop(version, None)
        if old is None:
            return
        self.size -= old.size
        self._count(subject, -1)
        if not self.subjects[subject]:
            del self.subjects[subject]
        for key in _lookup_keys(old):
            del self._referrers[key][subject, version]
            if not self._referrers[key]:
                del self._referrers[key]

    def reservations(self, now_s: float) -> list[SchemaRecord]:
        """The records that raise each context's last ID beyond those that this copy's source has assigned."""
        return [
            self.record(
                "NOOP", qualified_subject(context, LAST_ID), {"id": max(int(now_s) - ID_EPOCH_S, last + MIN_SKIPPED)}
            )
            for context, last in sorted({DEFAULT: 0, **self.last_ids}.items())
        ]

    def record(self, kind: str, subject: str, value: dict[str, Any] | None, version: int = 0) -> SchemaRecord:
        """The record that sets something, or removes it."""
        named: dict[str, Any] = (
            {"tenant": "default", "context": subject} if kind == "CONTEXT" else {"subject": subject or None}
        )
        key = {"keytype": kind} | named | ({"version": version, "magic": 1} if kind == "SCHEMA" else {"magic": 0})
        encoded_key = self._keys.get((kind, subject, version)) or compact_json(key).encode()
        return encoded_key, None if value is None else compact_json(value).encode()

    def globalizing_records(self) -> list[SchemaRecord]:
        """The records that apply the default context's config and mode to all contexts,
        as they did in 0.2.0."""
        records = []
        for kind in ("CONFIG", "MODE"):
            default, present = (self.settings.get((kind, scope), {}) for scope in ("", GLOBAL))
            wanted = present | default | {"subject": GLOBAL}
            # READONLY_OVERRIDE applies to all contexts anyway, and a copy would outlast its removal.
            if default and default.get("mode") != "READONLY_OVERRIDE" and wanted != present:
                records.append(self.record(kind, GLOBAL, wanted))
        return records

    # ── queries ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def versions(self, subject: str, deleted: bool = False) -> list[SchemaVersion]:
        """A subject's versions, oldest first. `deleted` includes the soft-deleted ones."""
        return [each for _, each in sorted(self.subjects.get(subject, {}).items()) if deleted or not each.deleted]

    def everything(self) -> Iterator[SchemaVersion]:
        return (each for versions in self.subjects.values() for each in versions.values())

    def having(self, name: int | str, context: str = DEFAULT) -> list[SchemaVersion]:
        """The versions in a context that have this id or guid."""
        found = (
            self.subjects.get(subject, {}).get(version)
            for subject, version in list(self._referrers.get((context, name), ()))
        )
        return [each for each in found if each is not None]

    def named(self, name: int | str, subject: str = "") -> list[SchemaVersion]:
        """The versions that a record means by an id or guid.
        Its subject says in which context, unless another context has both."""
        context, bare = context_of(subject)
        in_context = self.having(name, context)
        if context == DEFAULT and not any(each.subject == subject for each in in_context):
            for other in sorted(self.last_ids.keys() - {DEFAULT}):
                in_other = self.having(name, other)
                if any(isinstance(name, str) or each.subject == qualified_subject(other, bare) for each in in_other):
                    return in_context + in_other if isinstance(name, str) else in_other
        return in_context

    def unaliased(self, subject: str) -> str:
        """The subject that an alias stands for, or the same one if it is no alias."""
        alias = self.settings.get(("CONFIG", subject), {}).get("alias")
        if not alias or not isinstance(alias, str):
            return subject
        if alias.startswith(":."):
            return qualified_subject(*context_of(alias))
        return qualified_subject(context_of(subject)[0], alias)

    def namesakes(self, subject: str) -> list[str]:
        """The subject, and if it names no context also the existing subjects of its name in other contexts."""
        others = [qualified_subject(each, subject) for each in sorted(self.last_ids.keys() - {DEFAULT})]
        return [subject, *(each for each in others if each in self.subjects and not subject.startswith(":."))]

    def referred(self, subject: str, content: dict[str, Any]) -> Iterator[tuple[str, str, int]]:
        """Name, subject and version of a schema's references. They stand in its own context unless they name one."""
        for each in content.get("references", ()):
            context, name = context_of(each["subject"])
            within = context if each["subject"].startswith(":.") else context_of(subject)[0]
            yield each["name"], qualified_subject(within, name), each["version"]

    def referring(self, targets: Iterable[SchemaVersion]) -> list[SchemaVersion]:
        """The versions that refer to one of these."""
        versions = {(each.subject, each.version) for each in targets}
        with_references = (each for each in self.everything() if "references" in each.content)
        return [
            each
            for each in with_references
            if any(row[1:] in versions for row in self.referred(each.subject, each.content))
        ]

    def text(self, subject: str, content: dict[str, Any]) -> SchemaText:
        """A schema with all that it refers to.

        :raises RegistryRefusal: a reference is missing, or the references exceed the limits.
        """
        imports: dict[str, str] = {}
        entered: set[str] = set()

        def gather(subject: str, content: dict[str, Any]) -> None:
            for name, referenced_subject, version in self.referred(subject, content):
                found = self.subjects.get(referenced_subject, {}).get(version)
                if found is None:
                    raise RegistryRefusal(
                        42201,
                        f"Invalid schema: the referenced version {version} of subject '{referenced_subject}' "
                        "does not exist",
                    )
                if name not in entered:
                    entered.add(name)
                    if len(entered) > MAX_IMPORTS or sum(map(len, imports.values())) > MAX_IMPORTED_LENGTH:
                        raise RegistryRefusal(
                            42201, f"Invalid schema: it refers to more than {MAX_IMPORTS} others, or 8 MiB"
                        )
                    gather(referenced_subject, found.content)
                    imports[name] = found.content["schema"]

        gather(subject, content)
        return SchemaText(content.get("schemaType", "AVRO"), content["schema"], tuple(imports.items()))
