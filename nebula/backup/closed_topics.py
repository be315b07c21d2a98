"""Continues topics that an earlier restore has left closed, although their source may have changed since."""

from collections.abc import Callable, Collection, Mapping
from itertools import compress

from nebula.backup.catalog import BackupFailed, Catalog
from nebula.backup.checking import join_abridged
from nebula.backup.cluster_access import ClusterAccess, send_concurrently
from nebula.backup.making import TIERED
from nebula.backup.places import Place
from nebula.backup.restore_points import readable_catalogs, stored_restore_points
from nebula.client.core.administration.acls import Acl
from nebula.cluster.configs import ORDINARY, RESTORING, UNRECONCILED
from nebula.cluster.equality import config_differences
from nebula.errors.client import AuthorizationDisabled, ClientError, NoSuchTopic, NotAuthorised

DELETE_ON_DISABLE = "remote.log.delete.on.disable"
TIER_PREFIXES = ("remote.", "local.")
"""These configs are never removed, because the topic may have records that are only in its bucket."""


class ClosedTopics:
    """Compares closed topics with the backup that is being restored."""

    def __init__(self, cluster: ClusterAccess, store: Place) -> None:
        self._cluster, self._store = cluster, store
        self._earlier: set[tuple[str, str, str]] | None = None

    def is_closed(self, topic: str) -> bool:
        """Whether the topic's restore was interrupted, or had `--keep-closed`."""
        return self._cluster.own_configs(topic).get(RESTORING) == "true"

    def _was_in_a_restore_point(self, name: str, key: str, value: str) -> bool:
        """Whether the topic has this value in any restore point."""
        if self._earlier is None:
            catalogs = readable_catalogs(self._store, stored_restore_points(self._store), [])
            topics = (row for catalog in catalogs for row in catalog.topics.items())
            self._earlier = {(each, *config) for each, topic in topics for config in topic.configs.items()}
        return (name, key, value) in self._earlier

    def outdated_configs(
        self,
        name: str,
        into: str,
        current: Mapping[str, str],
        wanted: Mapping[str, str],
        overrides: Mapping[str, str],
        notes: list[str],
    ) -> list[str]:
        """The configs of `into` whose values came from another restore point, and are not `wanted` any more. Other
        unwanted ones may be the operator's, and get a note.

        :param current: the configs that `into` has now.
        :param overrides: the configs on the command line.
        :raises BackupFailed: the wanted configs would delete restored records.
        """
        is_switched_off = current.get(TIERED) == "true" and wanted.get(TIERED) == "false" and TIERED not in overrides
        if is_switched_off and {**current, **wanted}.get(DELETE_ON_DISABLE) == "true":
            raise BackupFailed(
                f"this backup switches tiered storage off for {into}, which would delete the restored records that "
                f"are only in the bucket. Add -c {TIERED}=true, which applies to all topics that are not compacted, "
                "or delete the topic with all its records and restore it again"
            )
        differing = sorted(config_differences(current, wanted).keys() - {ORDINARY, UNRECONCILED})
        outdated = [
            key
            for key in differing
            if not key.startswith(TIER_PREFIXES) and self._was_in_a_restore_point(name, key, current[key])
        ]
        if kept := [f"{key}={current[key]}" for key in differing if key not in outdated and key not in wanted]:
            notes.append(f"{into} keeps {', '.join(kept)}, which this backup does not have")
        return outdated

    def note_others(self, restored: Collection[str], notes: list[str]) -> None:
        """Name the closed topics that a restore of the whole backup does not open."""

        def is_still_closed(topic: str) -> bool:
            try:
                return self.is_closed(topic)
            except NoSuchTopic, NotAuthorised:
                return False

        others = sorted(set(self._cluster.client.topics(internal=True)).difference(restored))
        if closed := list(compress(others, send_concurrently(is_still_closed, others))):
            notes.append(
                "these topics of another restore are not in this backup, and stay closed to producers: "
                f"{join_abridged(closed, ', ')}. See `nebula doctor`"
            )

    def note_other_state(self, catalog: Catalog, notes: list[str]) -> None:
        """Name the groups, users and ACLs that the backup lacks, which an interrupted restore may have written."""
        client, others = self._cluster.client, list[str]()
        groups = {*catalog.groups, *catalog.share_groups}
        users = {*(row[0] for row in catalog.users or ()), *catalog.users_without_credentials}
        acls = {Acl(**rule) for rule in catalog.rules or ()}
        listings: dict[str, Callable[[], list[str]]] = {
            "groups": lambda: [f"group {each.name}" for each in self._cluster.all_groups() if each.name not in groups],
            "ACLs": lambda: [f"the ACL {' '.join(map(str, each))}" for each in client.acls() if each not in acls],
            "users": lambda: [f"user {each.name}" for each in client.users() if each.name not in users],
        }
        for kind, list_others in listings.items():
            try:
                others += list_others()
            except AuthorizationDisabled:
                continue
            except ClientError as error:  # the topics are open, so the command could not be rerun
                notes.append(f"not verified: whether this cluster has {kind} that the backup does not have ({error})")
        if others:
            notes.append(
                "this cluster keeps what the backup does not have, perhaps from an earlier one: "
                f"{join_abridged(others)}"
            )
