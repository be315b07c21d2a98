"""Creates the mirrors of a backup again, and knows which of the restored topics they will adopt."""

import re
from collections.abc import Iterable

from nebula.backup.catalog import Catalog
from nebula.backup.checking import join_abridged
from nebula.backup.schema_ids import ID_PROTECTION, reserve_schema_ids
from nebula.backup.state_writer import StateWriter
from nebula.client import NebulaClient
from nebula.records.retries import retry_topic
from nebula.records.schedules import target_of
from nebula.schemas.store import SCHEMAS_TOPIC


class RestoredMirrors:
    """The mirrors of one backup. Its methods take the names that topics have in the backup."""

    def __init__(self, client: NebulaClient, catalog: Catalog, writer: StateWriter) -> None:
        self._client, self._catalog, self._writer = client, catalog, writer
        self._patterns = [mirror["topics"] for mirror in catalog.mirrors]
        self._queues = {retry_topic(name): {row[0] for row in rows} for name, rows in catalog.share_groups.items()}
        """The topics of each share group, by the name of its retry topic."""
        self._created: list[str] = []
        """The patterns of the mirrors that exist again."""

    def create(self) -> None:
        """Create the mirrors. The topics must be open, so that the mirrors can adopt them."""
        self._created = [mirror["topics"] for mirror in self._catalog.mirrors if self._writer.mirror(mirror)]

    def end_others(self, restored: Iterable[tuple[str, str]], is_whole: bool) -> None:
        """Treat the topics whose mirrors do not exist again as `mirror promote --now` does.

        :param restored: each topic's name in the backup and in the cluster.
        """
        ended = [into for name, into in restored if self._was_mirrored(name) and not self.is_selected(name)]
        if is_whole and SCHEMAS_TOPIC in ended and self.may_adopt(SCHEMAS_TOPIC):  # so no IDs were skipped yet
            with self._writer.unless_refused(ID_PROTECTION):
                reserve_schema_ids(self._client)
        if ended:
            self._writer.notes.append(
                "a mirror copies one partition at a time, so these topics may have a part of a transaction: "
                + join_abridged(ended, ", ")
            )

    def _was_mirrored(self, name: str) -> bool:
        """Whether a mirror was filling the topic. If the backup does not say, whether one selects it."""
        topic = self._catalog.topics.get(name)
        return self._matches(self._patterns, name) if topic is None or topic.is_mirrored is None else topic.is_mirrored

    def may_adopt(self, name: str) -> bool:
        """Whether a mirror will adopt the topic if `create` succeeds."""
        return self._was_mirrored(name) and self._matches(self._patterns, name)

    def is_selected(self, name: str) -> bool:
        """Whether a mirror that exists again selects the topic."""
        return self._matches(self._created, name)

    def _matches(self, patterns: Iterable[str], name: str) -> bool:
        """Whether a mirror selects a topic. Schedules follow their target, and retries the topics of their queue."""
        target = target_of(name) or name
        read = self._queues.get(target, ())
        names = read if target in read else [target]
        return any(re.fullmatch(pattern, each) for pattern in patterns for each in names)
