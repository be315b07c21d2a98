"""Predicts the effect of appending the records of one schema registry to those of another.

The two conflict if an ID would find another schema or other references, if one of the cluster's own versions would
change, or if an alias in one registry would hide a version that only the other has. An old alias that the source has
compacted away counts as the cluster's own. The IDs of permanently deleted schemas cannot be compared, because
compaction has removed them.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from nebula.backup.schema_ids import store_of
from nebula.records.record import Record
from nebula.schemas.store import DEFAULT, SchemaStore, SchemaVersion, context_of, qualified_subject

Resolver = Callable[[SchemaStore, SchemaVersion], Iterable[SchemaVersion | None]]
"""Finds the versions that a version refers to, or None for each one that does not exist."""


class RegistryMerge(NamedTuple):
    """The effect of appending the records of a source's registry to those of another one."""

    conflicts: list[str]
    """The IDs that would lose or change their meaning, the other registry's own versions that would be removed, and the
    versions that only one registry has, and an alias of the other would hide."""
    replaced: list[str]
    """The versions that the source has removed after the other registry was copied from it, and the other registry's
    configs and modes that the source's replace."""


def compare_registries(stored: Sequence[Record], records: Sequence[Record], present: int = 0) -> RegistryMerge:
    """Compare both registries with the one that results if the source's `records` follow the `stored` ones, which
    include the first `present` of them. Schemas that compaction has removed are unknown."""
    own, source = store_of(stored), store_of(records)
    merged = store_of(_compacted([*stored, *records[present:]]))
    given = _given_ids(records)
    changed = {key[1] for key, content in _given_ids(stored).items() if given.get(key, content) != content}
    changed |= _changed_ids(source, [merged], {each.id for each in source.everything()})
    in_source = {each[:3] for each in source.everything()}  # subject, version and ID
    conflicts, replaced, remaining = list[str](), list[str](), set[int]()
    newest_ms = max((record.timestamp for record in records), default=0)
    for old in own.everything():
        new = merged.subjects.get(old.subject, {}).get(old.version)
        is_hidden = old[:3] not in in_source and _is_hidden(old, own, merged)
        if new is None or (new.id, new.deleted) != (old.id, old.deleted) or is_hidden:
            is_own = old.timestamp > newest_ms or old.id > source.last_ids.get(context_of(old.subject)[0], 0)
            (conflicts if is_own else replaced).append(f"version {old.version} of {old.subject}")
        if old[:3] not in in_source and new is not None and new.id == old.id:
            remaining.add(old.id)
    changed |= _changed_ids(own, [merged], remaining)
    in_own = {each[:3] for each in own.everything()}
    # The source may change what both have, except for the lookups that the other registry has changed itself.
    changed |= _changed_ids(own, [merged, store_of(records[:present])], {each[2] for each in in_own & in_source})
    added = (each for each in source.everything() if each[:3] not in in_own)
    conflicts += [f"version {each.version} of {each.subject}" for each in added if _is_hidden(each, source, merged)]
    for (kind, subject), setting in own.settings.items():
        if merged.settings.get((kind, subject)) != setting:
            replaced.append(f"the {kind.lower()} of {subject or 'the registry'}")
    return RegistryMerge([*(f"ID {number}" for number in sorted(changed)), *conflicts], replaced)


def _is_hidden(version: SchemaVersion, before: SchemaStore, after: SchemaStore) -> bool:
    """Whether both registries have the version, and only the second has an alias for its subject."""
    subject = version.subject
    exists = not version.deleted and version.version in after.subjects.get(subject, {})
    return exists and before.unaliased(subject) == subject != after.unaliased(subject)


def _compacted(records: Sequence[Record]) -> list[Record]:
    """The last record of each key. The deletion of a subject may replace that of more of its versions."""
    last = {record.key: index for index, record in enumerate(records)}
    return [record for index, record in enumerate(records) if last[record.key] == index]


def _given_ids(records: Iterable[Record]) -> dict[tuple[str, int], dict[str, Any]]:
    """The schemas by context and ID, including the deleted ones, because records may still name them."""
    versions = (each for record in records for each in store_of([record]).everything())
    return {(context_of(each.subject)[0], each.id): each.content for each in versions}


def _changed_ids(origin: SchemaStore, others: Sequence[SchemaStore], numbers: Collection[int]) -> set[int]:
    """The schema IDs that, for some subject, find a schema in `origin` and the same one in none of the `others`.

    With contexts and aliases, the schema depends on the subject in the request, which the registry's records do not
    show. So every subject is tried that can give another result than the others.
    """
    stores = [origin, *others]
    configured = {subject for store in stores for _kind, subject in store.settings}
    targets = {tuple(store.unaliased(subject) for store in stores) for subject in configured}
    changed_aliases = [each for each in targets if len(set(each)) > 1]

    def is_changed(number: int) -> bool:
        subjects = {subject for store in stores for subject in _distinct_subjects(store, number)}
        for names in [*((subject,) * len(stores) for subject in subjects), *changed_aliases]:
            found = [(store, store.named(number, name)[:1]) for store, name in zip(stores, names, strict=True)]
            for resolve in (_as_stored, _as_requested, _as_requested_in_context):
                meaning, *other_meanings = (_meaning(store, versions, resolve) for store, versions in found)
                if meaning and all(meaning) and meaning not in other_meanings:
                    return True
        return False

    return set(filter(is_changed, numbers))


def _distinct_subjects(store: SchemaStore, number: int) -> Iterator[str]:
    """The subjects that `SchemaStore.named` tells apart for an ID: one of each context, and the names that it finds in
    another context than the default one."""
    for context in store.last_ids:
        if versions := store.having(number, context):
            yield qualified_subject(context, "")
            yield from (context_of(each.subject)[1] for each in versions if context != DEFAULT)


def _meaning(store: SchemaStore, versions: Iterable[SchemaVersion], resolve: Resolver) -> list[dict[str, Any] | None]:
    """The schemas of these versions, and all that they refer to."""
    found: list[SchemaVersion | None] = list(versions)
    seen = set[tuple[str, int]]()
    for each in found:  # the list grows
        if each is not None and each[:2] not in seen:
            seen.add(each[:2])
            found += resolve(store, each)
    return [None if each is None else each.content for each in found]


def _as_stored(store: SchemaStore, version: SchemaVersion) -> list[SchemaVersion | None]:
    """The references as the nodes resolve them."""
    references = store.referred(version.subject, version.content)
    return [store.subjects.get(subject, {}).get(number) for _name, subject, number in references]


def _as_requested(store: SchemaStore, version: SchemaVersion) -> list[SchemaVersion | None]:
    """The references for a client that requests their subjects as they are written."""
    return [_requested(store, subject, number) for _name, subject, number in store.referred("", version.content)]


def _as_requested_in_context(store: SchemaStore, version: SchemaVersion) -> list[SchemaVersion | None]:
    """The references for a client that adds the context of the referring schema to their subjects."""
    references = store.referred(version.subject, version.content)
    return [_requested(store, subject, number) for _name, subject, number in references]


def _requested(store: SchemaStore, subject: str, number: int) -> SchemaVersion | None:
    """The version in the response to a request, which follows an alias and searches the other contexts."""
    versions = (store.subjects.get(each, {}).get(number) for each in store.namesakes(store.unaliased(subject)))
    return next(filter(None, versions), None)
