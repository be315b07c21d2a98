"""The replicas that the fast path serves: attaching and detaching them, and taking over their progress.

A replica in steady state is *attached*: the C extension appends to its log, replicates and commits.
A leader is also *readable* once a consumer on the fast path fetches from it, and stays so while it is detached.

Batches that Python accepts for an attached leader, such as offset commits, are *submitted*: they wait in Raft's tail,
and the next wait replicates and writes them with all others. If the replica is detached before that, the drain does.

Progress is taken lazily. After a wait the replicas that have changed are only marked as stale, and each is refreshed
when Python next uses it (`ReplicaState`). So the cost in Python depends on how often Python needs a replica, and not on
the number of records.
"""

import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice, takewhile
from typing import Any, NamedTuple, Protocol

from twisted.logger import Logger

from nebula.broker.disk.files import RealFile
from nebula.broker.process.turns import MAX_POSTPONED_S
from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.replicas.requested_markers import RequestedMarkers
from nebula.broker.replicas.statistics import UnreportedCounters
from nebula.cluster.configs import allows_fast_path
from nebula.cluster.topics import INTERNAL, Topic
from nebula.model import GroupID, InvariantBroken, Offset, Position, Term, Voter
from nebula.native.boundary import (
    NEVER,
    ActiveSegment,
    Attachment,
    BatchLimits,
    MarkerResult,
    PartitionCounters,
    PartitionProgress,
    PartitionRequest,
    PeerState,
    ReadableLog,
    Submission,
)
from nebula.raft.interface import LeaderView
from nebula.raft.offload import OffloadedProgress, apply_progress, may_offload, take_pending
from nebula.records.batch import walk
from nebula.records.entries import Run
from nebula.records.schedules import target_of
from nebula.storage.disk import is_full
from nebula.storage.layout import SegmentFiles
from nebula.storage.segment import LastBatch

ONLY_SUBMISSIONS = BatchLimits(0, 0, 0, False)
"""The limits of a leader whose batches Python has to check:
an internal topic, or one with configs that C does not know."""
MAX_ATTACHED_AT_ONCE = 64
"""Replicas that are attached before one wait: a few milliseconds. After a node's failure there may be thousands."""
REFRESH_INTERVAL_S, FEW_STALE, MAX_STALE_S = 0.1, 4, 8.0
"""Stale replicas that nobody uses are refreshed too: in each interval while they are few,
and otherwise at the maximum age. That keeps their sync marks, checkpoints and activity current."""
MAX_REFRESHED_AT_ONCE, REFRESH_PAUSE_S = 10, 0.002
"""If more are due together, the others follow after a pause."""
MAX_JOURNALED_BYTES = 256 << 10
"""A log that keeps growing, but by less than this, is left to the journal's next checkpoint, which refreshes it anyway.
Until then the journal has the batches, and a replay would raise the sync mark."""


class PeerConnections(Protocol):
    """How the fast path reaches other nodes."""

    def sender_number(self, voter: Voter) -> int: ...
    def outbound(self, to: Voter, bulk: bool) -> int: ...
    def outbound_for_appends(self, to: Voter, group: GroupID) -> int: ...
    def is_unusable(self, to: Voter) -> bool: ...


class FastPathTopic(NamedTuple):
    """The properties of a topic that the fast path needs."""

    topic_id: str = ""
    configs: Mapping[str, str] | None = None
    groups: tuple[GroupID, ...] = ()
    accepts_produce: bool = False

    @classmethod
    def of(cls, topic: Topic | None) -> FastPathTopic:
        if topic is None:
            return cls()
        # `Admission` checks schedules.
        is_plain = allows_fast_path(topic.configs) and not target_of(topic.name)
        groups = tuple(each.group for each in topic.partitions)
        return cls(topic.topic_id, topic.configs, groups, is_plain and topic.name not in INTERNAL)

    def describes(self, topic: Topic | None) -> bool:
        """Return whether this is still true of the topic."""
        if topic is None:
            return self.configs is None
        groups = tuple([each.group for each in topic.partitions])
        return topic.configs is self.configs and topic.topic_id == self.topic_id and groups == self.groups


class AttachedReplica(NamedTuple):
    replica: Replica
    file: RealFile
    followers: dict[int, Voter]
    """The followers that the fast path sends to, by their sender numbers."""
    cuts: int
    """The number of truncations of its log when it was attached."""
    journal_entry: tuple[GroupID, SegmentFiles, Position]
    """The segment that the fast path's frames name, as the arguments of `NodeJournal.track`."""
    outbound: tuple[int, ...]
    """The descriptors on which the fast path sends its messages."""


class ReportedFiles(NamedTuple):
    """The segments from which the fast path serves a leader's fetches."""

    active: RealFile
    previous: tuple[RealFile, ActiveSegment] | None


class AttachedReplicas:
    """Python's side of the partitions on the fast path."""

    log = Logger()

    def __init__(self, extension: Any, handle: Any, replicas: Replicas, drain: Drain, peers: PeerConnections) -> None:
        self._extension = extension
        self._handle = handle
        self._replicas = replicas
        self._drain = drain
        self._peers = peers
        self.find_topic: Callable[[str], Topic | None] = lambda _name: None
        """Set by the Kafka server, which knows the cluster's state."""
        self._topics: dict[str, FastPathTopic] = {}
        self.attached: dict[GroupID, AttachedReplica] = {}
        self.led: dict[GroupID, Replica] = {}
        """Leaders for which responses may wait in the fast path, attached or not."""
        self.readable: set[GroupID] = set()
        self._reported_files: dict[GroupID, ReportedFiles] = {}
        self._detached: dict[GroupID, Replica] = {}
        """Replicas that Python has changed, the latest last.
        One that cannot be attached is tried again after its next change."""
        self._commit_changed: dict[GroupID, Replica] = {}
        """Replicas whose commit offset, commit waiters or readable segment must be passed to the fast path."""
        self._stale: dict[Replica, float] = {}
        """Since when each has had progress that Python has neither taken nor checked, oldest first."""
        self._unreported_bytes: dict[Replica, int] = {}
        """The growth of stale logs, as of the time when their refresh was last postponed."""
        self._follow_ups: list[tuple[AttachedReplica, PartitionProgress]] = []
        self.submitted: dict[GroupID, Replica] = {}
        """Attached leaders whose pending entries go to the next wait."""
        self.markers = RequestedMarkers()
        self._next_refresh = 0.0
        self._has_due_refreshes = False
        self.submissions = 0
        self.attachments = 0
        self.refreshes = 0

    # ── topics ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def topic(self, name: str) -> FastPathTopic:
        known = self._topics.get(name)
        if known is None:
            known = self._topics[name] = FastPathTopic.of(self.find_topic(name))
        return known

    def check_topics(self) -> list[str]:
        """Detach the leaders of the topics that the controller's latest commands have changed, and name these."""
        changed = []
        for name, known in list(self._topics.items()):
            topic = self.find_topic(name)
            if known.describes(topic):
                continue
            del self._topics[name]
            changed.append(name)
            for group in {*known.groups, *(each.group for each in (topic.partitions if topic is not None else ()))}:
                replica = self._replicas.groups.get(group)
                if replica is not None and replica.leads:
                    self.detach(replica)
        return changed

    # ── Python changes a replica ──────────────────────────────────────────────────────────────────────────────────────

    def detach(self, replica: Replica) -> None:
        """Take a replica off the fast path, because Python changes it (invariant 3).
        It is attached again before the next wait."""
        group = replica.group
        self._detached.pop(group, None)
        self._detached[group] = replica
        if group in self.attached or group in self.readable:
            replica.refresh()
            attached = self.attached.pop(group, None)
            if self._extension.detach(self._handle, group) and attached is not None and not replica.stopped:
                self._sync_deferred(attached)
            if group in self.readable:
                self._commit_changed[group] = replica
            if self.submitted.pop(group, None) is not None:
                self._drain.check_later(replica)

    def prepare_for_batch(self, request: PartitionRequest) -> None:
        """Let a leader be the first to be attached again, with room for a batch that waits in the fast path."""
        replica = self._replicas.groups.get(request.group)
        if replica is not None and replica.leads and not self._drain.space.full:
            self._drain.call_replica(replica, self._make_room, replica, request.size)

    def _make_room(self, replica: Replica, size: int) -> None:
        self.detach(replica)
        if size > replica.log.chain.room:
            replica.roll()
        if not (replica.caching or replica.log.chain.is_handed_out):  # the name of a new segment is not durable yet
            self._drain.written(replica, replica.log.end(), 0)
            self._drain.soon()

    def take_over_deferred(self, group: GroupID) -> None:
        """Have the drain sync a replica's deferred batches. It stays attached."""
        if (attached := self.attached.get(group)) is not None:
            attached.replica.refresh()
            if self._extension.deferred_leave(self._handle, group):
                self._sync_deferred(attached)

    def _sync_deferred(self, attached: AttachedReplica) -> None:
        replica = attached.replica
        replica.track_active_segment()  # the frame that is being written may have them
        nbytes = sum([row.size - start for _file, row, start in replica.log.chain.unsynced_ranges()])
        self._drain.written(replica, replica.log.end(), nbytes, attached.cuts)
        self._drain.soon()

    def submit(self, replica: Replica) -> bool:
        """Let the next wait write a leader's pending entries.
        Return False if it is not attached, or they need a new segment."""
        if replica.group not in self.attached or replica.raft.tail.pending_bytes > replica.log.chain.room:
            return False
        self.submitted[replica.group] = self._commit_changed[replica.group] = replica
        return True

    def detach_all(self) -> None:
        for attached in list(self.attached.values()):
            self.end_attachment(attached)

    def sending_on(self, fd: int) -> list[AttachedReplica]:
        return [attached for attached in self.attached.values() if fd in attached.outbound]

    def end_attachment(self, attached: AttachedReplica) -> None:
        """Detach a replica, unless that has happened. One without traffic is attached again only after its next change.

        After a node's failure, attaching thousands of idle replicas would delay every step of the elections.
        """
        replica = attached.replica
        if self.attached.get(replica.group) is attached:
            self.detach(replica)
            if not self._replicas.activity.has_traffic(replica):
                del self._detached[replica.group]

    def commit_changed(self, replica: Replica) -> None:
        """Record that a replica's commit offset, its commit waiters,
        or the range that consumers may read has changed."""
        if replica.group in self.attached or replica.group in self.led:
            self._commit_changed[replica.group] = replica

    def persisted(self, replica: Replica) -> bool:
        """Record that Python has synced a replica's log. Return whether the replica is attached; it stays so."""
        if replica.group not in self.attached:
            self.detach(replica)
            return False
        self._commit_changed[replica.group] = replica
        return True

    def make_readable(self, replica: Replica) -> None:
        """Let the fast path serve fetches of a leader."""
        if replica.group in self.readable and replica.group not in self._commit_changed:
            return
        self.readable.add(replica.group)
        self.led[replica.group] = replica
        self._commit_changed.pop(replica.group, None)
        self._report_commit(replica)

    def forget_leader(self, replica: Replica) -> None:
        """Forget a detached replica that leads no more. No client may wait for it any more."""
        del self.led[replica.group]
        self._commit_changed.pop(replica.group, None)
        self.readable.discard(replica.group)
        self._reported_files.pop(replica.group, None)
        self._extension.set_unreadable(self._handle, replica.group)

    # ── before a wait ─────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def has_backlog(self) -> bool:
        """Return whether replicas are still waiting to be attached or refreshed."""
        return bool(self._detached or (self._has_due_refreshes and self._stale))

    def attach_detached(self, now: float, *, is_turn_busy: bool = False) -> None:
        """Attach what can be attached. Refreshes that are due wait briefly for a turn that is not busy."""
        if self._stale and now >= self._next_refresh + is_turn_busy * MAX_POSTPONED_S / 2:
            self._refresh_oldest(now)
        self.follow_up()
        if self._drain.space.full:
            self.detach_all()
            self._detached.clear()
        limit = self.attachments + MAX_ATTACHED_AT_ONCE
        while self._detached and self.attachments < limit:
            replica = self._detached.popitem()[1]
            if not (replica.unusual or replica.stopped) and self._replicas.activity.expects_records(replica):
                self._attach(replica)

    def report_commits(self) -> None:
        while self._commit_changed:
            self._report_commit(self._commit_changed.popitem()[1])

    def take_submissions(self) -> list[Submission] | None:
        """Move the submitted entries out of Raft. The wait that gets them must follow at once (invariant 8)."""
        if not self.submitted:
            return None
        submitted, self.submitted = self.submitted, {}
        self.submissions += len(submitted)
        return list(map(self._submission, submitted.values()))

    def _submission(self, replica: Replica) -> Submission:
        capacity = _capacity(replica) - replica.raft.tail.pending_bytes
        return Submission(replica.group, b"".join([entry.data for entry in take_pending(replica.raft)]), capacity)

    def _report_commit(self, replica: Replica) -> None:
        raft = replica.raft
        if replica.group in self.readable:
            self._report_readable(replica)
        term, commit = raft.applied_end
        persisted = _offset(raft.persisted_end, raft.term)
        wake_at, is_watched = min(replica.awaited, NEVER), bool(replica.commit_watchers)
        self._extension.set_commit(self._handle, replica.group, term, commit, persisted, wake_at, is_watched)

    def _report_readable(self, replica: Replica) -> None:
        file = replica.log.chain.active.file
        if not replica.serving or not isinstance(file, RealFile):
            self._extension.set_unreadable(self._handle, replica.group)
            return
        high = replica.high_watermark
        transactions = replica.producers.state.transactions
        unstable = transactions.unstable(high, replica.log.log_start) if transactions else []
        active = self._segment(replica, file)
        log = ReadableLog(active, high, unstable, transactions.aborted.end, self._previous(replica, file, active))
        self._extension.set_readable(self._handle, log)

    def _previous(self, replica: Replica, file: RealFile, active: ActiveSegment) -> ActiveSegment | None:
        """Describe the segment before the active one, if it was reported as active, and its file has stayed open."""
        files = self._reported_files.get(replica.group)
        if files is None or files.active is not file:
            chain, previous = replica.log.chain, None
            if files and chain.rows[1:] and files.active.path == chain.files.segment((row := chain.rows[-2]).base):
                term, offset = row.base
                place = active._replace(base_term=term, base_offset=offset, end_offset=row.end.offset, size=row.size)
                previous = files.active, place._replace(fd=files.active.descriptor)
            files = self._reported_files[replica.group] = ReportedFiles(file, previous)
        return files.previous[1] if files.previous is not None and files.previous[0].detach is not None else None

    def _segment(self, replica: Replica, file: RealFile) -> ActiveSegment:
        """Describe the active segment, and have the replica detached before its descriptor is closed (invariant 6)."""
        if file.detach is None:
            file.detach = partial(self._file_closing, replica, file)
        chain = replica.log.chain
        row = chain.rows[-1]
        return ActiveSegment(
            group=replica.group,
            term=replica.term,
            fd=file.descriptor,
            generation=chain.files.generation,
            base_term=row.base.term,
            base_offset=row.base.offset,
            end_offset=row.end.offset,
            size=row.size,
            log_start=replica.log_start,
        )

    def _file_closing(self, replica: Replica, file: RealFile) -> None:
        file.detach = None
        if self._replicas.groups.get(replica.group, replica) is not replica:
            return
        if file is replica.log.chain.active.file:
            self.detach(replica)
        else:  # a readable leader may have rolled since its segment was reported
            self.commit_changed(replica)

    def _attach(self, replica: Replica) -> None:
        """Attach a replica, if nothing unusual is happening there."""
        raft = replica.raft
        chain = replica.log.chain
        file, index = chain.active
        if replica.group in self._drain.dirty or not may_offload(raft):
            return
        if not isinstance(file, RealFile) or file.descriptor < 0:
            return
        if not (replica.caching or self._drain.is_sync_assured(replica)):
            return  # a sync of this one file would not cover all that is written
        lead = raft.lead
        followers: dict[int, Voter] = {}
        limits = None
        if lead is None:
            peers = self._leader_of(replica)
        else:
            limits = self._batch_limits(replica)
            peers = self._followers_of(replica, lead, followers) if limits is not None else None
        if peers is None:
            return
        attachment = Attachment(
            segment=self._segment(replica, file),
            admission=limits,
            capacity=_capacity(replica),
            newest_ms=chain.rows[-1].newest_ms,
            last_mark=index.marks[-1].at,
            persisted=_offset(raft.persisted_end, raft.term),
            write_caching=replica.caching,
            round=lead.round if lead is not None else 0,
            producers=replica.producers.state.rows,
            peers=peers,
            last_ends=replica.producers.state.transactions.last_ends,
        )
        if self._extension.attach(self._handle, attachment):
            self.attachments += 1
            replica.progress_reader = self
            entry = replica.group, chain.files, chain.rows[-1].base
            outbound = tuple([peer.outbound for peer in peers])
            self.attached[replica.group] = AttachedReplica(replica, file, followers, raft.cuts, entry, outbound)
            self._commit_changed[replica.group] = replica
            if lead is not None:
                self.led[replica.group] = replica

    def _batch_limits(self, replica: Replica) -> BatchLimits | None:
        """The limits on the batches that a leader accepts from clients on the fast path;
        None if it must not be attached."""
        topic = self.topic(replica.tp.topic) if replica.tp is not None else FastPathTopic()
        if topic.configs is None or replica.is_strict or self._drain.peer_disks.blocking(replica):
            return None
        if not topic.accepts_produce:
            return ONLY_SUBMISSIONS
        admission = replica.admission if replica.admission.configs is topic.configs else replica.admit(topic.configs)
        return BatchLimits(
            admission.max_bytes, admission.before_ms, admission.after_ms, admission.compacted, admission.append_time
        )

    def _followers_of(self, replica: Replica, lead: LeaderView, followers: dict[int, Voter]) -> list[PeerState] | None:
        """Return a leader's peers. Those that were sent everything are added to `followers`;
        Python sends to the others."""
        raft = replica.raft
        peers = []
        for voter, progress in lead.peers.items():
            keeps_up = not progress.probing and progress.next == raft.tail.base and progress.room() > 0
            sender = self._peers.sender_number(voter)
            outbound = self._peers.outbound_for_appends(voter, replica.group) if keeps_up else -1
            if outbound >= 0:
                followers[sender] = voter
            elif keeps_up and self._peers.is_unusable(voter):
                return None  # it would get its batches only with Python's next check
            match = _offset(progress.match, raft.term)
            peers.append(PeerState(sender, outbound, voter in raft.voters, match, progress.round))
        return peers

    def _leader_of(self, replica: Replica) -> list[PeerState] | None:
        """Return a follower's only peer; None if the fast path has no connection to it."""
        leader = replica.leader
        assert leader is not None
        outbound = self._peers.outbound(leader, False)
        return [PeerState(self._peers.sender_number(leader), outbound)] if outbound >= 0 else None

    # ── after a wait ──────────────────────────────────────────────────────────────────────────────────────────────────

    def mark_stale(self, changed: Iterable[GroupID], appended: Iterable[GroupID], now: float) -> None:
        """Record which partitions have changed during a wait (invariant 1). Runs no callbacks."""
        refresh = self._refresh
        for group in changed:
            replica = self._replica_of(group)
            replica.take_progress = refresh
            self._stale[replica] = now
        for group in appended:
            replica, file = self.attached[group][:2]
            file.used = True
            file.clean = False
            replica.appended()

    def wake_commit_watchers(self, groups: Iterable[GroupID]) -> None:
        """Pass on that these leaders have committed. They stay stale."""
        for replica in filter(None, map(self.led.get, groups)):
            for wake in list(replica.commit_watchers):
                wake()

    def peek(self, group: GroupID) -> tuple[Offset, int] | None:
        """The commit and the size of the active segment as the fast path has them;
        None unless the replica is attached."""
        return self._extension.peek_progress(self._handle, group) if group in self.attached else None

    def peek_counters(self, group: GroupID) -> UnreportedCounters | None:
        """The counters that the next refresh would bring; None unless the replica is attached."""
        attached = self.attached.get(group)
        if attached is None:
            return None
        return PartitionCounters._make(self._extension.peek_counters(self._handle, group)), attached.followers

    def refresh_urgent(self, groups: Iterable[GroupID]) -> None:
        for group in groups:
            self._replica_of(group).refresh()

    def _replica_of(self, group: GroupID) -> Replica:
        attached = self.attached.get(group)
        return attached.replica if attached is not None else self.led[group]

    def _refresh_oldest(self, now: float) -> None:
        self._next_refresh = now + REFRESH_INTERVAL_S
        are_few = len(self._stale) <= FEW_STALE
        latest = now if are_few else now - MAX_STALE_S
        due = list(islice(takewhile(lambda row: row[1] <= latest, self._stale.items()), MAX_REFRESHED_AT_ONCE + 1))
        self._has_due_refreshes = len(due) > MAX_REFRESHED_AT_ONCE
        if self._has_due_refreshes:
            self._next_refresh = now + REFRESH_PAUSE_S
        for replica, _since in due[:MAX_REFRESHED_AT_ONCE]:
            if are_few or not self._postpone_refresh(replica, now):
                replica.refresh()

    def _postpone_refresh(self, replica: Replica, now: float) -> bool:
        """Only record the traffic of a replica that the journal's checkpoint will refresh. Return False for others."""
        counters = self.peek_counters(replica.group) if self._drain.journal.is_open else None
        nbytes = counters[0].nbytes if counters is not None else 0
        if not self._unreported_bytes.get(replica, 0) < nbytes < MAX_JOURNALED_BYTES:
            return False
        self._unreported_bytes[replica] = nbytes
        del self._stale[replica]
        self._stale[replica] = now
        replica.appended()
        return True

    def track_unreported(self) -> None:
        """Add the segments of stale replicas to the journal's next checkpoint: frames may have entries for them."""
        track, stale = self._drain.journal.track, self._stale
        for attached in self.attached.values():
            if attached.replica in stale:
                track(*attached.journal_entry)

    def _refresh(self, replica: Replica) -> None:
        """Bring a stale replica up to date. Runs no callbacks, because it is called wherever the replica is used."""
        taken = self._extension.take_progress(self._handle, replica.group)  # first, because it refuses other threads
        replica.take_progress = None
        del self._stale[replica]
        self._unreported_bytes.pop(replica, None)
        self.refreshes += 1
        try:
            progress = PartitionProgress._make(taken)
            if progress.fetches:
                replica.fetched.add(progress.fetched_records, progress.fetched_bytes, progress.fetches)
            attached = self.attached.get(replica.group)
            if attached is not None:
                self._apply(attached, progress)
        except Exception as error:  # the replica's state is now unknown; the log on disk is authoritative
            self.log.failure("the progress of the fast path could not be applied to {name}", name=replica.name)
            self._drain.disk_failed(error)

    def _apply(self, attached: AttachedReplica, progress: PartitionProgress) -> None:
        replica, followers = attached.replica, attached.followers
        raft = replica.raft
        persisted = raft.persisted_end
        unwritten = _as_run(progress.unwritten, raft.term) if progress.unwritten else None
        replies = [(followers[sender], match, heartbeat_round) for sender, match, heartbeat_round in progress.replies]
        offsets = progress.end_offset, progress.nbytes, progress.persisted, progress.commit
        apply_progress(raft, OffloadedProgress(*offsets, followers.values(), replies, unwritten))
        if progress.producers_grown or progress.transaction_events:
            replica.producers.state.rows_changed(progress.producers_grown, progress.transaction_events)
        if progress.awaited_markers:
            self.markers.take_over(replica, progress.awaited_markers)
            self._commit_changed[replica.group] = replica
        if progress.produced_batches:
            replica.produced.add(progress.produced_records, progress.produced_bytes, progress.produced_batches)
        if progress.nbytes:
            self._record_appends(attached, progress)
        if progress.journaled_size:
            self._record_frames(replica, progress)
        if raft.persisted_end > persisted and not replica.caching:
            replica.log.synced(raft.persisted_end, raft.commit)
        if progress.write_errno:
            self._take_back_failed_write(attached)
        if self._needs_follow_up(attached, progress):
            self._follow_ups.append((attached, progress))
        else:
            raft.applied(raft.commit)

    def _record_appends(self, attached: AttachedReplica, progress: PartitionProgress) -> None:
        """Tell the log and the drain of the batches that the fast path has written."""
        replica = attached.replica
        chain = replica.log.chain
        end = Position(replica.term, progress.end_offset)
        size = chain.rows[-1].size
        if not size <= progress.last_position < size + progress.nbytes:
            raise InvariantBroken(f"the fast path's writes do not continue a segment of {size} bytes: {progress}")
        is_durable = progress.persisted == end.offset and not replica.caching
        attached.file.clean = False
        last = LastBatch(progress.last_position, progress.last_crc)
        chain.grew(end, progress.nbytes, progress.newest_ms, last, progress.marks, is_durable)
        replica.producers.end = end
        replica.appended()
        if not (is_durable or replica.caching or progress.is_deferred):
            self._drain.written(replica, end, progress.nbytes)
            self._drain.soon()

    def _record_frames(self, replica: Replica, progress: PartitionProgress) -> None:
        chain = replica.log.chain
        if progress.journaled_size > chain.rows[-1].size:
            raise InvariantBroken(
                f"the fast path has journaled more than a segment of {chain.rows[-1].size} bytes: {progress}"
            )
        chain.journaled(progress.journaled_size)

    def _take_back_failed_write(self, attached: AttachedReplica) -> None:
        """Leave nothing behind the log's end.
        A leader's batches wait in memory, like Raft's entries that find no disk space."""
        replica = attached.replica
        with suppress(OSError):
            attached.file.truncate(replica.log.chain.rows[-1].size)
        if replica.raft.tail.pending_bytes:
            replica.producers.end = replica.end
            replica.short = True
        self._drain.mark(replica)

    def _needs_follow_up(self, attached: AttachedReplica, progress: PartitionProgress) -> bool:
        replica = attached.replica
        raft = replica.raft
        if progress.write_errno or replica.caching or replica.awaited <= raft.commit.offset:
            return True
        if raft.start_goal and raft.start_goal > replica.log.log_start:
            return True
        return raft.lead is not None and (raft.lead.beat_now or _has_full_window(attached))

    def follow_up(self) -> None:
        """Make the calls that refreshes have caused."""
        while self._follow_ups:
            attached, progress = self._follow_ups.pop()
            try:
                self._drain.call_replica(attached.replica, self._follow_up, attached, progress)
            except Exception:
                self.log.failure("a callback that waited for a commit has failed")

    def settle_markers(self, results: Iterable[MarkerResult]) -> None:
        for result in results:
            try:
                self.markers.settle(result)
            except Exception:
                self.log.failure("a callback that waited for a marker has failed")

    def _follow_up(self, attached: AttachedReplica, progress: PartitionProgress) -> None:
        replica = attached.replica
        raft = replica.raft
        if progress.nbytes and replica.caching:
            self._drain.cached(replica, replica.log.end(), progress.nbytes)
        if progress.write_errno:
            error = OSError(progress.write_errno, os.strerror(progress.write_errno), attached.file.path)
            if not is_full(error):
                raise error
            self._drain.space.ran_out(error)
        elif replica.unusual or replica.short or (raft.lead is not None and raft.lead.beat_now):
            self._drain.mark(replica)
        elif raft.commit is not raft.applied_end:
            replica.advance(raft.commit)
        if _has_full_window(attached):
            self.detach(replica)  # Python sends to a follower whose window is full


def _capacity(replica: Replica) -> int:
    """The bytes that the fast path may append: within the segment, and within a leader's limit of uncommitted bytes."""
    lead, room = replica.raft.lead, replica.log.chain.room
    return room if lead is None else min(room, lead.max_uncommitted - lead.uncommitted)


def _has_full_window(attached: AttachedReplica) -> bool:
    lead = attached.replica.raft.lead
    peers = lead.peers if lead is not None else {}
    return any(voter in peers and peers[voter].room() <= 0 for voter in attached.followers.values())


def _as_run(batches: bytearray, term: Term) -> Run:
    return Run((batches,), Position(term, max(header.end_offset for _at, header in walk(batches))), len(batches))


def _offset(position: Position, term: Term) -> Offset:
    """Return a position as the fast path has it in `term`: one of an earlier term is before all of its own."""
    return position.offset if position.term == term else -1
