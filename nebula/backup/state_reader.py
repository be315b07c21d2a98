"""Reads a cluster's configs, users, ACLs and quotas, for backups and for `nebula apply`."""

from collections.abc import Iterable
from typing import Any

from nebula.backup.cluster_access import ClusterAccess, configs_set_at
from nebula.client.core.administration.acls import Acl
from nebula.client.core.administration.admin import GROUP, GROUP_SOURCE
from nebula.client.reports import require_report
from nebula.cluster.access.quotas import Entity
from nebula.errors.client import InvalidRequest, NotAuthorised
from nebula.wire.errors import SECURITY_DISABLED


class StateReader:
    """Each method raises `ClientError` if a request fails or is refused, so an unknown state never looks empty."""

    def __init__(self, cluster: ClusterAccess) -> None:
        self._cluster = cluster
        self._client = cluster.client

    def group_configs(self, groups: Iterable[str] | None = None) -> dict[str, dict[str, str]]:
        """The configs that are set on these groups, or on any. Groups without such configs are left out."""
        if groups is None and (groups := self._cluster.configured_groups()) is None:
            groups = [group.name for group in self._client.groups()]
        described = self._cluster.changed_configs(GROUP, groups)
        return {name: own for name, configs in described.items() if (own := configs_set_at(configs, GROUP_SOURCE))}

    def user_names(self) -> list[str]:
        return [user.name for user in self._client.users()]

    def credentials(self) -> list[list[Any]] | None:
        """Rows of user, mechanism, iterations, salt, stored key and server key; None if the cluster is not Nebula."""
        rows: list[list[Any]] | None = require_report(self._client, "credentials")
        return rows

    def acls(self) -> list[Acl] | None:
        """All ACLs; None if authorization is disabled."""
        try:
            return self._client.acls()
        except (InvalidRequest, NotAuthorised) as refused:
            if refused.kafka_code != SECURITY_DISABLED:
                raise
            return None

    def quotas(self) -> dict[Entity, dict[str, float]]:
        return {tuple(sorted(each.entity.items())): each.values for each in self._client.quotas()}

    def hides_topics(self, acls: Iterable[Acl] | None) -> bool:
        """Whether a cluster with these ACLs may have topics that this user does not see."""
        return self._cluster.hides_topics(acl.name for acl in acls or () if acl.kind == "topic" and not acl.allow)
