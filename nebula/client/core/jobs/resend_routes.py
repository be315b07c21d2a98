"""Chooses the topic through which a dead letter returns, so that only the group that has failed gets it again."""

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from nebula.client.core.administration.groups import GroupRow
from nebula.client.core.administration.operations import is_hiding
from nebula.client.core.client import Core
from nebula.errors.client import InvalidGroup, NotAuthorised, ResendRefused
from nebula.records.letters import resend_group
from nebula.records.retries import retry_topic

if TYPE_CHECKING:
    pass

GROUPS_AT_ONCE = 50
MAX_NAMED_GROUPS = 3


class ResendRoute(NamedTuple):
    topic: str
    queue: str | None = None
    """The share group whose retry topic this is, if the record is to become a retry."""


class ResendRoutes:
    """The routes of one resend."""

    def __init__(
        self, core: Core, deadline: Callable[[], float], to: str | None, group: str | None, all_groups: bool
    ) -> None:
        """`to`, `group` and `all_groups` are the arguments of `resend_dead_letters`."""
        self._core, self._deadline = core, deadline
        self._to, self._is_for_one_group, self._all_groups = to, bool(group), all_groups
        self._routes: dict[tuple[str, str], ResendRoute] = {}
        self._topics: dict[str, set[str]] = {}
        """The topics that each group reads, as far as they were needed."""

    async def route(self, origin: str, group: str) -> ResendRoute:
        """The route of a group's letters from the topic `origin`. :raises ResendRefused: there is none."""
        if (origin, group) not in self._routes:
            self._routes[origin, group] = await self._choose(origin, group)
        return self._routes[origin, group]

    async def avoid_origin(self, origin: str, group: str) -> bool:
        """Route a group's letters through its retry topic, because `origin` has refused one for its size.
        False if the group has none, or the resend's arguments name the topic."""
        if self._to is not None or self._all_groups or not await self._has_retries_of(origin, group):
            return False
        self._routes[origin, group] = ResendRoute(retry_topic(group), group)
        return True

    async def _has_retries_of(self, origin: str, group: str) -> bool:
        """A letter can name any group, so it must not reach a queue that does not read its topic."""
        return bool(group) and {retry_topic(group), origin} <= await self._topics_of(group)

    async def reaches_only_readers(self, route: ResendRoute, origin: str) -> bool:
        """Whether those who get a record by this route read the topic `origin` anyway."""
        return route.topic == origin or (route.queue is not None and origin in await self._topics_of(route.queue))

    async def _choose(self, origin: str, group: str) -> ResendRoute:
        if self._to is not None:
            return ResendRoute(self._to)
        if await self._core.cluster.missing_topics([origin], self._deadline()):
            raise ResendRefused(f"the letters are from the topic {origin!r}, which does not exist. Create it first")
        if self._all_groups:
            return ResendRoute(origin)
        retries = ResendRoute(retry_topic(group), group)
        if self._is_for_one_group and retries.topic in await self._topics_of(group):
            return retries
        if origin == retries.topic or not (problem := await self._other_readers(origin, group)):
            return ResendRoute(origin)
        if await self._has_retries_of(origin, group):
            return retries
        whose = f"of the group {group!r}" if group else "that name no group"
        raise ResendRefused(f"the letters {whose} would return to {origin}, {problem}")

    async def _other_readers(self, topic: str, group: str) -> str:
        """Name the other groups that read a topic, as the end of a sentence; empty if there are none."""
        try:
            if await is_hiding(self._core.cluster, "groups", self._deadline()):
                raise NotAuthorised()
            rows = await self._core.groups.of_all_coordinators(self._deadline())
            others = [row for row in rows if row.name not in (group, resend_group(topic))]
            readers: list[str] = []
            while others and len(readers) < MAX_NAMED_GROUPS:
                some, others = others[:GROUPS_AT_ONCE], others[GROUPS_AT_ONCE:]
                reads = await self._core.loop.gather(self._reads(row, topic) for row in some)
                readers += [row.name for row, is_reader in zip(some, reads, strict=True) if is_reader]
        except NotAuthorised:
            return "which other groups may read: this user may not describe all groups"
        names = ", ".join(map(repr, readers[:MAX_NAMED_GROUPS]))
        return names and f"where other groups would get them again: {names}"

    async def _reads(self, group: GroupRow, topic: str) -> bool:
        try:
            if topic in await self._topics_of(group.name):
                return True
            info = None if group.state == "Empty" else await self._core.groups.describe(group.name, self._deadline())
        except InvalidGroup:  # it was deleted meanwhile
            return False
        return info is not None and any(tp.topic == topic for member in info.members for tp in member.assignment)

    async def _topics_of(self, group: str) -> set[str]:
        if group not in self._topics:
            self._topics[group] = {tp.topic for tp in await self._core.groups.offsets(group, self._deadline())}
        return self._topics[group]
