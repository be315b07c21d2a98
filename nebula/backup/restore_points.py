"""Lists, chooses and prunes the restore points of a backup. Each is a catalog that is named after its time."""

import re
from bisect import bisect_right
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import takewhile

from nebula.backup.catalog import BackupFailed, Catalog
from nebula.backup.chunk_files import chunks
from nebula.backup.places import BackupBucket, Place
from nebula.backup.tier_references import clusters_in
from nebula.client.core.consuming.starts import start_of
from nebula.errors.client import (
    InvalidArgument,
)
from nebula.model import DecodeError, Offset

CATALOG_NAME = re.compile(r"catalogs/(\d.*)\.json")
TIME_FORMAT = "%Y-%m-%dT%H-%M-%SZ"
AFTER_ANY_SUFFIX = "~"
"""Sorts after all characters of a time, so that a date includes the restore points of that day."""
LISTED_TIME = re.compile(r"\d{4}-\d\d(-\d\dT\d\d(-\d\d(-\d\dZ?)?|:\d\d:\d\dZ))?")
"""Matches a restore point as `nebula backup list` writes it, or its beginning. It is in UTC."""


def stored_restore_points(store: Place) -> list[str]:
    """The restore points of a place, oldest first."""
    return [parts[1] for name in store.names() if (parts := CATALOG_NAME.fullmatch(name))]


def read_catalog(store: Place, made: str) -> Catalog:
    """Read one catalog. :raises nebula.model.DecodeError: it is corrupt."""
    return Catalog.decode(store.read(f"catalogs/{made}.json"))


def catalogs(store: Place) -> list[Catalog]:
    """All catalogs of a backup target, oldest first. :raises nebula.model.DecodeError: one is corrupt."""
    return [read_catalog(store, made) for made in stored_restore_points(store)]


def readable_catalogs(store: Place, restore_points: Iterable[str], unreadable: list[str]) -> Iterator[Catalog]:
    """The catalogs of these restore points that can be read. `unreadable` gets a sentence about each other one."""
    for name in restore_points:
        try:
            yield read_catalog(store, name)
        except DecodeError as error:
            unreadable.append(f"catalogs/{name}.json cannot be read: {error}")


def list_restore_points(store: Place) -> list[str]:
    """The restore points of a place that should have some. :raises BackupFailed: it has none."""
    restore_points = stored_restore_points(store)
    if not restore_points and isinstance(store, BackupBucket) and clusters_in(store):
        raise BackupFailed(
            f"{store.path} contains no complete backup, but a cluster has used it for tiered storage. "
            "`nebula backup restore` "
            "without --at restores the uploaded records from there. To create a backup, run `nebula backup create`"
        )
    if not restore_points:
        raise BackupFailed(
            f"{store.path} contains no complete backup. Check the name, or create one with `nebula backup create`"
        )
    return restore_points


def next_restore_point(names: Iterable[str], now: datetime) -> str:
    """The name of a new catalog beside these files. It is the newest one even if a clock is or was wrong."""
    made = now.strftime(TIME_FORMAT)
    for other in sorted((parts[1] for name in names if (parts := CATALOG_NAME.fullmatch(name))), reverse=True):
        if other > made:
            with suppress(ValueError):
                return (datetime.strptime(other, TIME_FORMAT).replace(tzinfo=UTC) + timedelta(seconds=1)).strftime(
                    TIME_FORMAT
                )
    return made


def prune(store: Place, keep: int) -> int:
    """Delete all but the newest catalogs of each selection of topics, and the chunks that only those needed.
    The newest complete catalog of a selection always stays, because later ones may lack what it has.

    Returns how many files were removed.
    """
    names, counts, expired = store.names(), Counter[frozenset[str]](), list[str]()
    needed: dict[tuple[str, int], Offset] = {}
    has_corrupt_catalog, with_complete = False, set[frozenset[str]]()
    for made in reversed(stored_restore_points(store)):
        catalog = next(readable_catalogs(store, [made], []), None)
        selection = catalog.selection if catalog is not None else frozenset()
        counts[selection] += 1
        if catalog is not None and not catalog.incomplete and selection not in with_complete:
            with_complete.add(selection)
        elif counts[selection] > keep:
            expired.insert(0, f"catalogs/{made}.json")
            continue
        if catalog is None:
            has_corrupt_catalog = True
            continue
        for name, topic in catalog.topics.items():
            for number, (start, _end) in enumerate(topic.partitions):
                first = max(start, catalog.tier_ends.get(name, {}).get(str(number), start))
                needed[topic.id, number] = min(first, needed.get((topic.id, number), first))
    unneeded = [
        chunk.name
        for key, partition_chunks in chunks(names).items()
        for chunk in partition_chunks
        if key not in needed or chunk.end <= needed[key]
    ]
    return store.remove(
        expired if has_corrupt_catalog else [*expired, *unneeded]
    )  # it is unknown which chunks a corrupt catalog needs


def choose_catalog(store: Place, at: str | None, topics: Collection[str] = ()) -> Catalog:
    """The newest catalog that is not younger than the time `at`, and is of the whole cluster or has these topics.

    One that was made with -t is also chosen if `at` is its name, or if no earlier one has another topic.
    An incomplete one that lacks some of the topics gives way to an earlier one that has them, unless `at` is its name.

    :raises BackupFailed: there is none, it is corrupt, or `at` is not a time.
    """
    chosen = _newest_for(store, at, topics)
    if chosen.incomplete and chosen.made != at and not chosen.topics.keys() >= {*topics}:
        return next((each for each in _back_to_complete(store, chosen) if each.topics.keys() >= {*topics}), chosen)
    return chosen


def _back_to_complete(store: Place, later: Catalog) -> Iterator[Catalog]:
    """The earlier catalogs of the same selection, newest first, up to a complete one."""
    earlier = [made for made in reversed(stored_restore_points(store)) if made < later.made]
    for catalog in readable_catalogs(store, earlier, []):
        if catalog.selection == later.selection:
            yield catalog
            if not catalog.incomplete:
                return


def _newest_for(store: Place, at: str | None, topics: Collection[str]) -> Catalog:
    found = newest_catalogs(store, at)
    newest = next(found)
    if newest.made == at or not newest.selection or (topics and newest.topics.keys() >= {*topics}):
        return newest
    others: set[str] = set()
    for catalog in found:
        if not catalog.selection or (topics and catalog.topics.keys() >= {*topics}):
            return catalog
        others |= catalog.selection - newest.selection
    if others and not topics:
        names = ", ".join(sorted(others | newest.selection))
        raise BackupFailed(
            f"all restore points were created with -t, and the newest lacks topics. Name some with -t: {names}"
        )
    return newest


def skipped_notes(store: Place, at: str | None, chosen: Catalog, topics: Collection[str] = ()) -> list[str]:
    """A note if `choose_catalog` has passed over a restore point that has a newer state of some of these topics,
    or over an incomplete one."""
    if chosen.made == stored_restore_points(store)[-1]:
        return []
    for newer in takewhile(lambda each: each.made != chosen.made, newest_catalogs(store, at)):
        if newer.incomplete and newer.selection == chosen.selection:
            return [f"the newer restore point {newer.made} is not used, because it is incomplete and lacks topics"]
        if names := sorted(name for name in newer.selection if not topics or name in topics):
            return [
                f"the newer restore point {newer.made} is not used, because it has only some topics. "
                f"A restore takes it with --at {newer.made} -t {' -t '.join(names)}"
            ]
    return []


def newest_catalogs(store: Place, at: str | None = None) -> Iterator[Catalog]:
    """The catalogs that are not younger than the time `at`, from the newest back to the last one of the whole cluster.

    :raises BackupFailed: there is none, one is corrupt, or `at` is not a time.
    """
    restore_points = list_restore_points(store)
    count = (
        len(restore_points)
        if at is None
        else bisect_right(restore_points, _as_listed_time(at.strip(), restore_points) + AFTER_ANY_SUFFIX)
    )
    if not count:
        raise BackupFailed(f"there is no backup from {at} or earlier; the first is from {restore_points[0]}")
    for index in reversed(range(count)):
        unreadable: list[str] = []
        if (catalog := next(readable_catalogs(store, [restore_points[index]], unreadable), None)) is None:
            earlier = f". To restore the previous restore point, use --at {restore_points[index - 1]}" if index else ""
            raise BackupFailed(unreadable[0] + earlier)
        yield catalog
        if not catalog.selection:
            return


def _as_listed_time(at: str, restore_points: list[str]) -> str:
    """A time in the form of catalogs' names. A day means its end; without a zone it is local time, as everywhere."""
    if LISTED_TIME.fullmatch(at):
        return at.replace(":", "-")
    text = f"{at}T23:59:59" if re.fullmatch(r"\d{4}-\d\d-\d\d", at) else at
    with suppress(InvalidArgument, OverflowError, ValueError):
        start = start_of("--at", text, int(datetime.now(UTC).timestamp() * 1000))
        if isinstance(start, str):
            named = {"earliest": restore_points[0], "latest": restore_points[-1]}
            return named.get(start) or datetime.fromtimestamp(int(start[1:]) // 1000, UTC).strftime(TIME_FORMAT)
    raise BackupFailed(
        f"--at {at!r} is not a valid time. "
        f"Write it as shown by `nebula backup list` ({restore_points[-1]}), as 2026-11-25 or "
        "2026-11-25T10:00:00, or as an age such as 2d"
    )
