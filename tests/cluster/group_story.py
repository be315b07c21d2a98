"""One group and its members, with time as a number. The tests of groups share it."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.groups import (
    Cause,
    Group,
    GroupSettings,
    JoinRequest,
    JoinResult,
    RebalanceLog,
    SyncResult,
)
from nebula.cluster.groups.classic.group import encode_group
from tests.cluster.outcomes import asked, refusal


class World:
    """The `Host` of a story's group."""

    def __init__(self, story: Story) -> None:
        self._story = story
        self.rebalances = story.rebalances

    def now(self) -> float:
        return self._story.now

    def new_id(self) -> str:
        self._story.count += 1
        return str(self._story.count)

    def persist(self, group: Group, then: Any) -> None:
        self._story.stored.append(encode_group(group, 7))
        if self._story.at_once:
            then(None)
        else:
            self._story.waiting.append(then)

    def alarm(self, group: Group, at: float) -> None:
        """Stories tick their group themselves."""

    def account_memory(self, group: Group, nbytes: int, client_host: str = "") -> None:
        """Ignore a group's growth."""

    def has_space(self, nbytes: int, client_host: str = "") -> bool:
        return True


class Story(SynchronousTestCase):
    """A group, its log, and the responses to its members."""

    def setUp(self) -> None:
        self.now = 100.0
        self.rebalances = RebalanceLog()
        self.stored: list[bytes] = []
        self.waiting: list[Any] = []
        self.at_once = True
        self.count = 0
        self.group = self.make(0.0)

    def make(self, delay: float, **limits: int) -> Group:
        return Group("g", GroupSettings(initial_delay_s=delay, **limits), World(self))

    def joined_with(self, ask: JoinRequest) -> list[JoinResult]:
        """The responses to a request; none while it waits."""
        answers: list[JoinResult] = []
        asked(self.group.join, ask, self.now, answers.append)
        return answers

    def join(self, member_id: str = "", instance: str | None = None, **options: Any) -> list[JoinResult]:
        metadata = options.get("metadata", b"m")
        return self.joined_with(
            JoinRequest(
                member_id,
                instance,
                "c",
                "/h",
                options.get("session", 10_000),
                options.get("rebalance", 60_000),
                options.get("kind", "consumer"),
                tuple((name, metadata) for name in options.get("protocols", ["range"])),
                options.get("require_id", False),
                options.get("reason", ""),
                options.get("can_skip", True),
                options.get("line"),
            )
        )

    def sync(self, joined: JoinResult, assignments: dict[str, bytes] | None = None, **options: Any) -> list[SyncResult]:
        answers: list[SyncResult] = []
        asked(
            self.group.sync,
            joined.member_id,
            options.get("instance"),
            options.get("generation", joined.generation),
            options.get("protocol", (None, None)),
            assignments or {},
            self.now,
            answers.append,
        )
        return answers

    def beat(self, joined: JoinResult, generation: int | None = None) -> int:
        return refusal(self.group.heartbeat, joined.member_id, None, generation or joined.generation, self.now)

    def later(self, seconds: float) -> None:
        self.now += seconds
        self.group.tick(self.now)

    def causes(self) -> list[tuple[Cause, str]]:
        """The causes of all rebalances so far, oldest first."""
        return [(row.cause, row.text) for row in reversed(self.rebalances.newest())]

    def stable(self, number: int) -> list[JoinResult]:
        """A stable group of so many members, the first its leader."""
        (first,) = self.join()
        self.sync(first, {first.member_id: b"all"})
        members = [first]
        for _ in range(number - 1):
            answers = [self.join()] + [self.join(member.member_id) for member in members]
            members = [*(a[0] for a in answers[1:]), answers[0][0]]
            everything = {m.member_id: m.member_id.encode() for m in members}
            for member in reversed(members):
                self.sync(member, everything if member.member_id == member.leader else None)
        self.assertEqual(self.group.state, "Stable")
        return members
