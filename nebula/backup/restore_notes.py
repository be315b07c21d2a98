"""The notes on how a restored cluster differs from the original, although nothing in the backup is missing."""

from collections.abc import Collection, Iterable, Iterator

from nebula.backup.catalog import Catalog
from nebula.backup.checking import join_abridged
from nebula.schemas.store import SCHEMAS_TOPIC

USUAL_REPLICAS = 3


def omitted_schemas(available: Collection[str], asked: Collection[str], done: str) -> Iterator[str]:
    """Say if `-t` leaves the registry out."""
    if SCHEMAS_TOPIC in available and SCHEMAS_TOPIC not in asked:
        yield f"the schemas that records may name are not {done} without -t {SCHEMAS_TOPIC}"


def inexact_copy_notes(catalog: Catalog, names: Iterable[str]) -> list[str]:
    """The known reasons why the copies of these topics may not be exact."""
    topics = (catalog.topics[name] for name in names if name in catalog.topics)
    found = list(dict.fromkeys(doubt for topic in topics for doubt in topic.doubts))
    return [f"the restore point of {catalog.made} may not be exact: {join_abridged(found)}"] if found else []


def restore_notes(catalog: Catalog, asked: Collection[str], cluster: str | None, nodes: int) -> Iterator[str]:
    """The notes on a restore of the topics `asked`, or of all, into a cluster with this ID and number of nodes."""
    is_other = catalog.cluster != cluster
    if catalog.selection and not asked:
        schemas = " and no schemas" if is_other and SCHEMAS_TOPIC not in catalog.topics else ""
        yield f"this restore point was created with -t, so it has no other topics{schemas}"
    if asked and is_other:
        yield from omitted_schemas(catalog.topics, asked, "restored")
    names = [name for name in catalog.topics if not asked or name in asked]
    yield from inexact_copy_notes(catalog, names)
    if nodes >= USUAL_REPLICAS and (few := [name for name in names if catalog.topics[name].replicas < USUAL_REPLICAS]):
        yield (
            f"as in the backup, these topics get fewer than {USUAL_REPLICAS} replicas, and stop if one of their nodes "
            f"fails: {join_abridged(few, ', ')}. `nebula topic move` adds replicas"
        )
