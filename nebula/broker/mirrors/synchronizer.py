"""Copies everything but records from a mirror's source, compares the two clusters,
and promotes the mirror when nothing differs.

It runs on the controller's leader, in rounds. A round applies the differences that it can, and names those that remain.
So a new leader needs nothing from the former one. `status`, `verify` and `promote` all show the
`Comparison` of a round.
"""

import re
from collections.abc import Callable, Collection, Mapping
from functools import partial

from attrs import define
from twisted.internet.defer import TimeoutError

from nebula.broker.control.change_refusals import result_or_raise
from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.view import ClusterView
from nebula.broker.mirrors.access_copy import ACCESS, copy_acls, copy_quotas, copy_users, source_acls
from nebula.broker.mirrors.calls import poll_record_comparison
from nebula.broker.mirrors.compaction_changes import PARTITIONS_AT_ONCE, PossibleLosses
from nebula.broker.mirrors.comparison import ACTIVITY, LASTING, NEEDS_FENCE, Comparison, ObstacleKind, limited
from nebula.broker.mirrors.fencing import unfenced_topics
from nebula.broker.mirrors.group_config_copy import GroupConfigCopy
from nebula.broker.mirrors.group_copy import GroupCopy
from nebula.broker.mirrors.group_offsets import NOT_COPYING
from nebula.broker.mirrors.log_comparison import LogComparison
from nebula.broker.mirrors.promotion import hold_commands
from nebula.broker.mirrors.sources import SourceClient, concurrently, describe_error
from nebula.broker.mirrors.topic_copy import TopicCopy
from nebula.broker.mirrors.types import (
    MirroredPartitionStatus,
    MirrorPeers,
    MirrorRefused,
    MirrorVerification,
    SynchronizationStatus,
)
from nebula.broker.process.clock import DatedClock, pause
from nebula.cluster.commands import Command
from nebula.cluster.mirrors import NO_LOSSES, NOT_FENCED, RecordPromotion, SetMirror, mirrored_topics
from nebula.errors.client import ClientError
from nebula.errors.words import format_count
from nebula.model import GroupID, NebulaError, NotLeading, TopicPartition

NAMES_ONLY = re.compile(r"([\w.|-]|\\[.-])*")
"""Matches a pattern that is a list of names."""
ROUND_S, PROMOTING_ROUND_S, POLL_S = 5.0, 0.5, 0.1
PROMOTION_LEASE_S = 5.0
"""How long a request for a planned promotion holds.
The command repeats it, so that the request does not outlive a killed command."""
SETTLE_S = 12.0
"""How long a verification repeats its comparison while the only obstacles are transient."""


@define(eq=False, repr=False, slots=False)
class MirrorSynchronizer:
    """The rounds of one mirror. They run only while this node leads the controller."""

    _name: str
    _client: SourceClient
    _cluster: ClusterView
    _clock: DatedClock
    _topics: TopicCreation
    _peers: MirrorPeers
    _checks_acls: Callable[[], bool]

    def __attrs_post_init__(self) -> None:
        self._promote_until = 0.0
        self._to_promote: SetMirror | None = None
        """The mirror whose promotion was requested. A later one of the same name needs a request of its own."""
        self._accepted: Collection[str] = ()
        self._verifications = 0
        """The number of verifications that wait for a round."""
        self._reset()
        self._client.repeat(self._step)

    def _reset(self) -> None:
        self._mirror: SetMirror | None = None
        self._round_at = 0.0
        self._contact_at: float | None = None
        self.succeeded_at = self._clock.seconds()
        self.error = ""
        self.left_out: dict[str, str] = {}
        """The topics that match the pattern and are not mirrored, and why."""
        self._promoted: Collection[str] = ()
        self.switched_back: Collection[str] = ()
        """The topics that are not mirrored because of an earlier promotion, although the source is in use again."""
        self._latest = Comparison(self._clock.seconds(), is_complete=False)
        self._latest.add("checking", "the source has not been examined yet")

    def _follow(self, mirror: SetMirror) -> None:
        self._reset()
        self._mirror = mirror
        self._topic_copy = TopicCopy(
            mirror, self._client, self._cluster, self._clock, self._topics, self._peers, self._submit
        )
        self._group_copy = GroupCopy(mirror, self._client, self._cluster, self._clock, self._topics, self._peers)
        self._group_configs = GroupConfigCopy(mirror, self._client, self._cluster, self._submit)
        self._logs = LogComparison(self._client, self._cluster, self._clock)
        self._losses = PossibleLosses()
        self._hides: dict[str, bool] = {}
        """For "topic" and "group", whether the source may hide some from the mirror's user."""

    @property
    def _is_promoting(self) -> bool:
        return self._mirror == self._to_promote and self._clock.seconds() < self._promote_until

    def status(self) -> SynchronizationStatus:
        obstacles = self._latest.blocking_details(self._accepted if self._is_promoting else ())
        return {
            "contact_seconds": None if self._contact_at is None else round(self._clock.seconds() - self._contact_at, 1),
            "error": self.error,
            "unmirrored_topics": len(self.left_out) + len(self._promoted),
            "notes": limited(self._latest.notes, "note"),
            "obstacles": [each["text"] for each in obstacles],
            "obstacle_details": obstacles,
            "report": self._latest.report(()),
        }

    def request_promotion(self, wanted: bool, accepted: Collection[str] = ()) -> None:
        """Promote the mirror if a round within `PROMOTION_LEASE_S` finds only `accepted` obstacles,
        or withdraw that request."""
        self._promote_until = self._clock.seconds() + PROMOTION_LEASE_S if wanted else 0.0
        self._to_promote = self._cluster.state.mirrors.active.get(self._name)
        self._accepted = frozenset(accepted)

    def _led_mirror(self) -> SetMirror | None:
        """The mirror, if it is active and this node leads the controller."""
        controller = self._cluster.controller
        leads = controller is not None and controller.replica.leads and self._cluster.caught_up
        return self._cluster.state.mirrors.active.get(self._name) if leads and not self._client.closed else None

    async def _step(self) -> float:
        mirror = self._led_mirror()
        if mirror is None:
            self._reset()
            return ROUND_S / 10
        is_new = mirror != self._mirror
        if is_new:
            self._follow(mirror)
        await self._losses.compare(partial(self._compare_partition, f"losses at {self._clock.wall_ms()}"))
        now = self._clock.seconds()
        comparison = Comparison(now, is_complete=self._is_promoting or self._verifications > 0)
        if not is_new and now - self._round_at < (PROMOTING_ROUND_S if comparison.is_complete else ROUND_S):
            return POLL_S
        try:
            await self._round(mirror, comparison)
            self.error = ""
            self.succeeded_at = self._clock.seconds()
            if self._is_promoting and NEEDS_FENCE in self._accepted and not comparison.blocking(self._accepted):
                for topic in await unfenced_topics(self._client, [*self._topic_copy.configs]):  # as the last check
                    comparison.add("fence", NOT_FENCED, topic)
            if comparison.is_complete and self._is_promoting and not comparison.blocking(self._accepted):
                self._latest = comparison
                await self._promote(comparison)
        except (NebulaError, TimeoutError) as error:
            self.error = describe_error(error)
            known = [each for each in self._latest.obstacles if each.kind in LASTING]
            comparison = Comparison(now, comparison.is_complete, obstacles=known, notes=self._latest.notes)
            comparison.add("checking" if isinstance(error, NotLeading) else "error", self.error)
        self._latest = comparison
        self._round_at = self._clock.seconds()
        return POLL_S

    async def _promote(self, comparison: Comparison) -> None:
        for command in await hold_commands(self._name, self._cluster, self._peers):
            await self._submit(command)
        await self._submit(RecordPromotion(self._name, report=tuple(comparison.report(self._accepted))))

    async def _round(self, mirror: SetMirror, comparison: Comparison) -> None:
        """Copy and compare everything once."""
        metadata = self._client.cluster.metadata
        await self._client.refresh(None)
        self._contact_at = self._clock.seconds()
        if (metadata.cluster_id or "") != mirror.cluster_id:
            raise MirrorRefused(
                f"the source's addresses now lead to the cluster {metadata.cluster_id}, not to {mirror.cluster_id}"
            )
        sources = await self._topic_copy.copy(comparison, self._group_copy.retries.topics)
        self.left_out = self._topic_copy.left_out
        self._promoted, self.switched_back = self._topic_copy.promoted, self._topic_copy.switched_back
        rows, logs = await self._peers.partitions(self._name)
        self._topic_copy.compaction.note_lags(rows, self._clock.seconds())
        if mirror.groups:
            ends = {tp: (row["end"] or 0) if row["state"] == "copying" else NOT_COPYING for tp, row in rows.items()}
            ends |= {tp: NOT_COPYING for tp in rows if tp.topic not in sources}
            own_id = self._peers.cluster_id
            taken_over = {name for name, each in self._topic_copy.configs.items() if each.promoted_from == own_id}
            await self._group_copy.copy(ends, taken_over, comparison)
            await self._group_configs.copy(comparison)
        else:
            comparison.notes.append("no group is copied, because --groups is empty")
        if mirror.access:
            comparison.notes += await copy_quotas(self._name, self._client, self._cluster, self._submit)
            if self._checks_acls():
                if mirror.users:
                    comparison.notes += await copy_users(self._name, self._client, self._cluster, self._submit)
                comparison.notes += await copy_acls(self._name, self._client, self._cluster, self._submit, comparison)
            else:
                what = "users and ACLs" if mirror.users else "ACLs"
                text = f"{what} are not copied, because this cluster does not authenticate clients"
                if comparison.is_complete and await source_acls(self._client):
                    comparison.add("configs", text, ACCESS)
                else:
                    comparison.notes.append(text)
        comparison.notes += self._topic_copy.notes()
        await self._check_visibility(mirror, comparison)
        try:
            source_ends = await self._logs.compare(sources, rows, logs, comparison)
            self._group_copy.compare_ends(source_ends, comparison)
        except ClientError as failed:
            comparison.add("error", f"the source's ends are unknown: {describe_error(failed)}")
        self._report_losses(rows, comparison)

    def _report_losses(self, rows: Mapping[TopicPartition, MirroredPartitionStatus], comparison: Comparison) -> None:
        state, accepted = self._cluster.state, self._accepted if self._is_promoting else ()
        for tp, group in self._raft_groups().items():
            losses = state.mirrors.losses.get(group, NO_LOSSES)
            comparison.add_losses(tp, losses)
            if losses.tombstones:
                end = rows[tp]["end"] if tp in rows else None
                self._losses.report(state.topics.topics[tp.topic], tp, (end, losses.time_ms), comparison, accepted)
        self._losses.end_round(comparison)

    async def _check_visibility(self, mirror: SetMirror, comparison: Comparison) -> None:
        """Report that the source may hide names. That is an obstacle unless the mirror names what it copies.

        Each refusal is in the source's audit log, so periodic rounds ask only once.
        """
        rows: list[tuple[str, ObstacleKind, str]] = [
            ("topic", "topics", mirror.topics),
            ("group", "offsets", mirror.groups),
        ]
        for noun, kind, pattern in rows:
            if pattern and (noun not in self._hides or (comparison.is_complete and self._hides[noun])):
                self._hides[noun] = await self._client.hides(noun)
            text = f"the source's user may not describe every {noun}, so some may be missing"
            if self._hides.get(noun) and not NAMES_ONLY.fullmatch(pattern):
                comparison.add(kind, text, "*")
            elif self._hides.get(noun):
                comparison.notes.append(text)

    def _raft_groups(self) -> dict[TopicPartition, GroupID]:
        return {
            TopicPartition(topic.name, number): partition.group
            for topic in mirrored_topics(self._cluster.state.topics, self._name)
            for number, partition in enumerate(topic.partitions)
        }

    async def _submit(self, command: Command) -> None:
        """:raises NebulaError: the command is refused, or the mirror was promoted or changed during this round."""
        if self._led_mirror() != self._mirror:
            raise MirrorRefused("the mirror or the controller has changed")
        result_or_raise(await self._cluster.submit(command))

    # ── verification ────────────────────────────────────────────────────────────────────────────────────────────────

    async def verify(self, job: str, accepted: Collection[str], records: bool) -> MirrorVerification:
        """Compare as a promotion does, and with `records` every record too.

        :raises NotLeading: the rounds have ended here.
        """
        until = self._clock.seconds() + SETTLE_S
        while True:
            latest = await self._next_comparison()
            kinds = {each.kind for each in latest.obstacles if not each.is_among(accepted)}
            may_pass = kinds & {"checking", "fence"} or (kinds and kinds <= {*ACTIVITY, "failing"})
            if not may_pass or self._clock.seconds() >= until:
                break
        comparison = Comparison(
            latest.began_at,
            is_complete=True,
            compared=[*latest.compared],
            obstacles=[*latest.obstacles],
            notes=latest.notes,
        )
        if records and "error" not in kinds:
            await self._compare_records(job, comparison)
        return {"report": comparison.report(accepted), "obstacles": comparison.blocking(accepted)}

    async def _next_comparison(self) -> Comparison:
        asked_at = self._clock.seconds()
        self._verifications += 1
        try:
            while not (self._latest.is_complete and self._latest.began_at >= asked_at):
                if self._led_mirror() is None:
                    raise NotLeading("the mirror or the controller has changed. Run the command again")
                await pause(self._clock, POLL_S)
        finally:
            self._verifications -= 1
        return self._latest

    async def _compare_partition(self, job: str, group: GroupID) -> tuple[int, str]:
        result = None
        while result is None:  # each request waits for a while
            result = await self._peers.ask_leader(group, poll_record_comparison, self._name, job, group)
        return result

    async def _compare_records(self, job: str, comparison: Comparison) -> None:
        groups, compare = self._raft_groups(), partial(self._compare_partition, job)
        outcomes = await concurrently([partial(compare, group) for group in groups.values()], PARTITIONS_AT_ONCE)
        for tp, outcome in zip(groups, outcomes, strict=True):
            if isinstance(outcome, Exception):
                comparison.add_partition("error", "records could not be compared", tp, describe_error(outcome))
            elif outcome[1]:
                comparison.add_partition("records", "records differ", tp, outcome[1])
        counts = [outcome[0] for outcome in outcomes if not isinstance(outcome, Exception)]
        comparison.compared.append(f"{format_count(sum(counts), 'record')} of {format_count(len(counts), 'partition')}")
