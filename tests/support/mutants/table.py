"""All mutants: the rule that each breaks, where, and what must notice it."""

from __future__ import annotations

from nebula.broker.control import assigned_replicas, lone_replicas
from nebula.broker.control.assigned_replicas import AssignedReplicas
from nebula.broker.control.cluster_formation import decide_formation
from nebula.broker.control.replica_mover import ReplicaMover
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumed_offsets import ConsumedOffsets
from nebula.broker.coordinators.consumer_groups import GroupShard
from nebula.broker.coordinators.shard import Shard
from nebula.broker.coordinators.transaction_coordinators import TransactionCoordinators
from nebula.broker.coordinators.transaction_markers import MarkerSender
from nebula.broker.disk.commit import GroupCommit
from nebula.broker.kafka.apis.fetch import FetchAttempts
from nebula.broker.kafka.auth.scram import ScramExchange
from nebula.broker.kafka.client_sockets import PendingProduceResponse
from nebula.broker.kafka.fetch_handover import FetchHandover
from nebula.broker.kafka.fetch_sessions import Sessions
from nebula.broker.kafka.partition_servers import PartitionServers
from nebula.broker.kafka.server import ClientProtocol
from nebula.broker.network import duplicate_names
from nebula.broker.network.peers import Peers
from nebula.broker.network.transport import FramedProtocol
from nebula.broker.replicas.appends import ReplicaProducers, StrictWaiters
from nebula.broker.replicas.attached_replicas import AttachedReplicas
from nebula.broker.replicas.confirmation import UnconfirmedLeaders
from nebula.broker.replicas.dormancy import Dormancy
from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.fast_path import FastPath
from nebula.broker.replicas.presence import Presence
from nebula.broker.replicas.replica import Appends, Replica
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster import cleaning
from nebula.cluster.access import acls
from nebula.cluster.groups.classic.group import Group
from nebula.cluster.groups.offsets import GroupOffsets
from nebula.cluster.producers import PartitionTransactions, ProducerState
from nebula.cluster.state import ClusterState
from nebula.cluster.transactions import transitions
from nebula.gossip.failure_detection import Table
from nebula.gossip.seal import HeardSender
from nebula.raft import runs
from nebula.raft.election import LeaderElector
from nebula.raft.follower import Follower
from nebula.raft.leader import Leader
from nebula.raft.node import RaftNode
from nebula.raft.tail import Tail
from nebula.records import compaction
from nebula.storage import rewriting
from nebula.storage.ballots import BallotJournal
from nebula.storage.chain import Chain, LogReader
from nebula.storage.checkpoint_writer import CheckpointWriter
from nebula.storage.durability import Durability
from nebula.storage.ended_transactions import EndedTransactions
from nebula.storage.log import Compaction, LogStart
from nebula.storage.recovery import Recovery
from nebula.storage.rewriting import CompactionPlan
from tests.support.mutants.catchers import Model, Seeds, Test
from tests.support.mutants.coordinators import COORDINATORS
from tests.support.mutants.damage import DAMAGE
from tests.support.mutants.deferred import DEFERRED
from tests.support.mutants.fitness import FITNESS
from tests.support.mutants.journal import JOURNAL
from tests.support.mutants.late_calls import LATE_CALLS
from tests.support.mutants.markers import MEMBERS_IN_MARKERS
from tests.support.mutants.mutation import Mutant
from tests.support.mutants.pacing import PACING
from tests.support.mutants.schedules import SCHEDULES
from tests.support.mutants.stalls import STALLS
from tests.support.mutants.steady import STEADY
from tests.support.mutants.submissions import SUBMISSIONS
from tests.support.mutants.tiers import TIERS

PAPER = "raft.test_paper"
SCENES = "system.simulation.test_scenes"
FETCHES = "broker.kafka.test_fast_fetch.FastFetchTests"
SOCKETS = "broker.kafka.test_client_sockets.ClientSocketsTests"
TRANSACTED = "broker.kafka.test_transactions"
MARKERS = "broker.coordinators.test_markers"

# fmt: off
ELECTIONS = (
    Mutant("an older ballot on disk releases the present one's votes",
           RaftNode.ballot_persisted, "if ballot != self.ballot:", "if False:",
           (Test(f"{PAPER}.ElectionTests.test_an_older_ballot_on_disk_releases_nothing"), Model("forgotten votes"))),
    Mutant("a vote leaves before it is on disk",
           RaftNode.promise, "self._durable is self.ballot", "True",
           (Test(f"{PAPER}.ElectionTests"), Seeds("a forgotten vote"), Model("forgotten votes"))),
    Mutant("a node gives two votes in a term",
           LeaderElector.vote, "raft.ballot.voted_for in (None, sender)", "True",
           (Test(f"{PAPER}.ElectionTests.test_one_vote_per_term"), Model("late votes"))),
    Mutant("a node votes for a shorter log",
           LeaderElector.vote, "message.last >= self._furthest_end", "True",
           (Test(f"{PAPER}.ElectionTests.test_a_stale_log_gets_no_vote"), Model("three leaders"))),
    Mutant("a node with bit rot votes",
           LeaderElector._furthest_end, "max(end, before)", "end",
           (Test("raft.test_log_start.InstallTests.test_a_rotten_log_elects_one_that_has_all"),
            Model("a damaged follower"))),
    Mutant("a node with bit rot stands for election",
           LeaderElector.eligible, " and (raft.quarantine is None or raft.end() >= raft.quarantine)", "",
           (Test("raft.test_log_start.InstallTests.test_a_rotten_log_does_not_lead"), Model("a damaged follower"))),
    Mutant("a node stands without having asked for pre-votes",
           LeaderElector._request_pre_votes, "if self._won():", "if True:",
           (Test("raft.test_scripts"),)),
    Mutant("a pre-vote is granted while the leader is heard",
           LeaderElector.pre_vote, "quiet = self.silence >= timeout", "quiet = True",
           (Test(f"{PAPER}.ElectionTests.test_pre_vote_is_refused_while_the_leader_is_heard"),)),
    Mutant("a pre-vote is granted for a shorter log",
           LeaderElector.pre_vote, "message.last >= self._furthest_end", "True",
           (Test(f"{PAPER}.ElectionTests.test_a_stale_log_gets_no_pre_vote"),)),
    Mutant("a vote of an older term counts",
           LeaderElector.vote_reply, " and message.term == self._raft.term", "",
           (Test("raft.test_scenarios.LateWordTests.test_words_of_an_older_term"), Model("late votes"))),
    Mutant("a term that a faulty peer names is taken up, however high it is",
           RaftNode.step, "message.term - self.term > MAX_TERM_JUMP", "False",
           (Test("raft.test_codec.CodecTests.test_a_term_far_ahead"),)),
    Mutant("a sleeping leader that lost its majority sleeps on",
           Dormancy._presence_changed, "not self._has_majority(p)", "False",
           (Test("broker.replicas.test_dormancy.DormancyTests.test_a_leader_without_majority_wakes"),)),
    Mutant("a leader that hears no majority goes on",
           Leader._check_quorum, "self.reachable() < majority_of(len(raft.members.voters))", "False",
           (Test(f"{PAPER}.ElectionTests.test_a_leader_that_hears_nobody_steps_down"),)),
    Mutant("a leader whose process was paused goes on",
           Replicas.step_down_after_pause, "pause <= timeout", "True",
           (Test("broker.replicas.test_pauses.PauseTests"),)),
    Mutant("a leader that others may have overtaken serves reads",
           UnconfirmedLeaders.doubt, "replica.doubted = True", "pass",
           (Test("broker.replicas.test_pauses.PauseTests.test_a_pause_of_a_busy_machine"),)),
    Mutant("a node that starts holds elections of what others lead",
           Dormancy.led_by, "voter.node == name", "False",
           (Test("broker.replicas.test_dormancy.DormancyTests.test_a_start_where_others_lead"),)),
)
REPLICATION = (
    Mutant("an answer to an append promises what was not compared with this leader",
           Follower.answer, "min(raft.persisted_end, self.verified)", "raft.persisted_end",
           (Test(f"{PAPER}.CommitTests.test_the_same_leader_in_a_new_term_is_another_leader"),
            Model("a leader loses its tail"))),
    Mutant("an answer to a heartbeat promises what is not on disk",
           Follower.heartbeat, "min(raft.persisted_end, self.verified)", "self.verified",
           (Test("raft.test_single_rules.FollowerTests.test_a_heartbeat_reply_promises_only_the_disk"),
            Seeds("plain", (4,)), Model("slow disks"))),
    Mutant("entries of an older term are committed by counting",
           Leader.count, "position.term == raft.ballot.term and ", "",
           (Test(f"{PAPER}.CommitTests.test_only_the_own_term_is_committed_by_counting"), Seeds("figure eight"),
            Model("figure 8"))),
    Mutant("the leader's own disk decides what is committed",
           Leader.count, "position = agreed(matches)", "position = raft.persisted_end",
           (Seeds("plain"), Test(f"{SCENES}.DurabilityTests.test_slow_disks"), Model("slow disks"))),
    Mutant("the leader counts itself before its disk is done",
           Leader.count, "raft.persisted_end if v", "raft.end() if v",
           (Test(f"{PAPER}.CommitTests.test_the_leader_counts_itself_only_when_persisted"), Model("slow disks"))),
    Mutant("logs are compared by offset, without the term",
           Tail.contains, "for term, low,",
           "return self.start().offset <= position.offset <= self.end().offset\n    for term, low,",
           (Test("raft.test_single_rules.FollowerTests.test_a_truncation_lowers_what_is_on_disk"),
            Seeds("plain", (10,)))),
    Mutant("batches are taken from a leader although one is missing before them",
           runs._split_batches, "if base != offset or ", "if ",
           (Test(f"{PAPER}.CommitTests.test_a_run_that_breaks_off_in_between_has_no_effect"),)),
    Mutant("batches are taken from an earlier term's leader",
           RaftNode._on_append, "message.term < self.term", "False",
           (Test("broker.replicas.test_replication.FollowTests"), Model("three leaders"))),
    Mutant("a term's batches are taken without its marker",
           runs._split_batches, " or (epoch > term) != marker", "",
           (Test(f"{PAPER}.CommitTests.test_a_run_that_breaks_off_in_between_has_no_effect"),)),
    Mutant("batches that were damaged on the way are taken",
           runs._split_batches, " or crc32c(view[at + CRC_FROM : end]) != crc", "",
           (Test(f"{PAPER}.CommitTests.test_a_run_that_is_damaged_has_no_effect"),)),
    Mutant("the end of a sync counts for what was written in that place since",
           Replica.persisted, "cuts != self.raft.cuts", "False",
           (Test("broker.replicas.test_overtaken.LateWordTests"),)),
    Mutant("a follower commits what was not compared with this leader",
           Follower._commit, "min(commit, self.verified)", "min(commit, self._raft.end())",
           (Test(f"{PAPER}.CommitTests.test_the_same_leader_in_a_new_term_is_another_leader"),
            Model("a leader loses its tail"))),
    Mutant("a question is answered by a round of heartbeats that began before it",
           RaftNode.confirm, "self.lead.round += 1", "pass",
           (Test(f"{PAPER}.CommitTests.test_each_question_has_a_round_of_its_own"), Seeds("clients", (4,)),
            Model("reads"))),
    Mutant("a question is answered by a round of an earlier term",
           Leader.rejected, "message.prev != m.NO_POSITION and ", "",
           (Test(f"{PAPER}.CommitTests.test_an_earlier_term_confirms_nothing"),)),
    Mutant("a node that comes back with an empty disk is still the leader",
           Presence.lives, " and self._disks.get(voter.node, voter.incarnation) == voter.incarnation", "",
           (Test("broker.replicas.test_election_queue.ElectionQueueTests.test_a_leader_with_another_disk"),
            Test(f"{SCENES}.LostDiskTests.test_the_leader_of_a_sleeping_partition"))),
    Mutant("a sleeping follower wakes alone",
           Drain.mark, "replica.raft.call_leader()", "pass",
           (Test("broker.replicas.test_dormancy.DormancyTests.test_followers_that_wake_alone"),)),
    Mutant("a founder that comes late never learns that it votes",
           ReplicaMover._recorded, "members.since == START", "False",
           (Test("broker.control.test_replica_mover.ArrivalTests"),)),
    Mutant("a new leader serves before it has applied what is committed",
           RaftNode.serving, " and self.applied_end.term == self.term", "",
           (Test("broker.replicas.test_pauses.ServingTests.test_not_before_it_is_applied"),)),
    Mutant("leadership is handed to a node that lacks records",
           Leader.hand_over, "self.peers[self.target].match >= end and ", "",
           (Test("raft.test_scenarios.TransferTests"),)),
    Mutant("a leader without majority accepts records for ever",
           RaftNode.propose, "self.lead.uncommitted > self.lead.max_uncommitted", "False",
           (Test(f"{PAPER}.CommitTests"),)),
)
MEMBERS = (
    Mutant("a learner becomes a voter before it has caught up",
           RaftNode.change, "self.progress(new) < required", "False",
           (Test("raft.test_scenarios.MemberTests.test_a_learner_that_lags_does_not_become_a_voter"),)),
    Mutant("two voters are changed at a time",
           RaftNode.change, "> 1 or not voters", "> 9 or not voters",
           (Test("raft.test_scripts"), Model("changes of members"))),
    Mutant("a change of members begins before the last one is committed",
           RaftNode.change, "self.members.since > self.commit and ", "False and ",
           (Test("raft.test_two_voters.TakenBackTests.test_nobody_else_takes_a_change_back"),
            Model("changes of members"))),
    Mutant("a new leader changes members before its marker is committed",
           RaftNode.change, "if not self.serving and", "if self.lead is None and",
           (Test(f"{PAPER}.MembershipTests"), Model("competing changes"))),
    Mutant("a change of members that was cut off stays in force",
           Follower._cut, "raft.members.cut(position)", "pass",
           (Test("raft.test_scripts"), Model("changes of members"))),
    Mutant("a replica goes on alone while its partner may come back",
           lone_replicas.lost_partner, "known.incarnation == other.incarnation", "False",
           (Test("broker.control.test_lone_replicas.LoneReplicasTests.test_only_when_the_disk_is_gone"),)),
    Mutant("a replica goes on alone although a third one may know more",
           lone_replicas.votes, "members.since > since", "False",
           (Test("broker.control.test_lone_replicas.LoneReplicasTests.test_who_votes"),)),
    Mutant("a new node gets the id of one that was removed",
           ClusterState._new_id, " | set(self.former.values())", "",
           (Test("cluster.test_state.StateTests.test_a_node_that_was_unregistered"),)),
    Mutant("a topic that is made again opens the files of the deleted one",
           ClusterState._numbered, "self.next_group += len(assignments)", "pass",
           (Test("cluster.test_state.StateTests.test_groups_are_never_reused"),)),
    Mutant("a node of another cluster is welcome",
           Peers.accepts, 'hello["cluster"] != own["cluster"]', "False",
           (Test("broker.network.test_peers.PeersTests.test_another_cluster"),)),
    Mutant("two processes under one name are both listened to",
           duplicate_names.find_duplicate, "silence < ALIVE_S", "False",
           (Test("broker.network.test_duplicate_names.TwinTests"),)),
    Mutant("a replica that moves in counts itself among the first voters",
           AssignedReplicas._founders, "info.founders if self._replicas.me in info.founders else ()",
           "tuple(info.founders)",
           (Test("broker.control.test_assigned_replicas.AssignmentTests.test_a_replica_that_moves_in_has_no_vote"),)),
    Mutant("a cluster is founded before all of its nodes are there",
           decide_formation, "if missing:", "if False:",
           (Test("broker.control.test_cluster_formation.DecisionTests"),)),
    Mutant("a start deletes replicas that were made after the snapshot",
           Replicas.sweep, " if group < below))", "))",
           (Test("broker.control.test_assigned_replicas.AssignmentTests.test_what_was_made_after_the_snapshot"),)),
)
DISK = (
    Mutant("records count as durable when they are written",
           Drain.written, "replica.raft.cuts", "replica.raft.cuts; replica.raft.persisted(end); self.mark(replica)",
           (Seeds("plain"), Test(f"{SCENES}.DurabilityTests.test_slow_disks"))),
    Mutant("a sync round leaves the segments out",
           Drain._request_sync, "in chain.hand_out()]", "in ()]",
           (Test("broker.replicas.test_acknowledgement.DurabilityTests.test_acknowledged_records_survive_a_power_cut"),
            Seeds("plain"))),
    Mutant("a sync round leaves the names of new segments out",
           Chain._begin, "self._unsynced.named()", "pass",
           (Test("broker.replicas.test_acknowledgement.DurabilityTests.test_acknowledged_records_survive_a_power_cut"),
            Seeds("plain"))),
    Mutant("a snapshot of group 0 counts as durable when it is written",
           LogStart.move,
           "self._files.disk.replace_file(self._files.layout.start, self._prepare(start))",
           "self._files.disk.open(self._files.layout.start).pwritev([self._prepare(start)], 0)",
           (Test("system.simulation.test_large_scenes.DurabilityTests.test_power_cuts_after_snapshots"),)),
    Mutant("a node votes again after a power cut, because the sync of its ballots was left out",
           Drain._sync_ballots, "self._ballots.files", "[]",
           (Test("broker.replicas.test_acknowledgement.DurabilityTests.test_acknowledged_records_survive_a_power_cut"),
            Seeds("a forgotten vote"))),
    Mutant("a node whose votes are damaged on disk starts without them",
           BallotJournal._load, "_body_at(raw, 0) is not None", "True",
           (Test("storage.test_ballots.BallotTests.test_rot_in_the_snapshot_refuses_to_start"),)),
    Mutant("write.caching holds for groups' offsets too",
           assigned_replicas.caches, "topic.name not in INTERNAL and ", "",
           (Test("broker.replicas.test_write_caching.WriteCachingTests.test_never_for_internal_topics"),)),
    Mutant("a failed sync is tried again",
           GroupCommit._finish, "self._failed = current.error", "pass",
           (Test("broker.disk.test_commit.CommitTests.test_failure_is_final"),)),
    Mutant("bit rot is taken for a torn tail",
           Recovery._check_end, "known = self._known or START", "known = START",
           (Test("storage.test_marks.MarkTests.test_rot_in_the_last_synced_batch"),)),
    Mutant("the only replica is cut at bit rot",
           Recovery._check_end, " and self._is_alone():", " and False:",
           (Test("storage.test_crash.RotTests.test_the_only_voter_is_not_cut"),)),
    Mutant("a start believes that what it can read is on disk",
           Recovery._extend, "if segment.size > sure:", "if False:",
           (Test("storage.test_crash.TornTailTests.test_kept_bytes_are_synced_by_recovery"),)),
    Mutant("a cut of the log is not synced",
           Chain.cut, "file.sync()", "pass",
           (Test("storage.test_log.CrashTests.test_truncation_is_final"),)),
    Mutant("a log is cut before its mark is lowered",
           Durability.cut, "self._mark.lower(position)", "_nothing",
           (Test("storage.test_marks.MarkTests.test_truncation_lowers_it_first"),)),
    Mutant("a checkpoint stays above the place where the log was cut",
           CheckpointWriter.cut, "if position < self.claimed:", "if False:",
           (Test("storage.test_crash.CheckpointTests.test_truncation_below_it_moves_it_back"),)),
    Mutant("a checkpoint from before a repair is kept",
           CheckpointWriter.start_over, "self._make(position, NOWHERE)", "self._make(position, self.written)",
           (Test("storage.test_crash.RotTests.test_repaired_with_wider_batches"),)),
)
DELETION = (
    Mutant("a start believes the checkpoint in the middle of a compaction pass",
           CompactionPlan.begin, "self.files.disk.replace_file(self.files.layout.cleaning, cleaning.encode())", "pass",
           (Test("storage.test_deletion_limits.CompactionTests.test_a_power_cut_after_a_replacement"),
            Seeds("compaction", (3,)))),
    Mutant("replaced segments go before the new one's name is durable",
           Compaction.take_over, "return lambda: disk.sync_dir(directory)", "return lambda: None",
           (Test("storage.test_deletion_limits.CompactionTests.test_a_power_cut_after_a_replacement"),
            Seeds("compaction", (4,)))),
    Mutant("a deletion is forgotten before every replica has it",
           Replica.compacted,
           "min(self.raft.commit.offset, lead.settled if lead is not None else self._driver.settled)",
           "1 << 40", (Seeds("compaction", (7,)),)),
    Mutant("a second compaction forgets a producer's last batches",
           rewriting._kept, "header.base_offset in plan.needed", "False",
           (Test("storage.test_compaction.PassTests.test_producers_are_still_known"),)),
    Mutant("a deleted key is forgotten before its time is over",
           compaction.compact_batch, "row.tombstone and passed and", "row.tombstone and",
           (Test("records.test_compaction.TombstoneTests.test_a_life"),)),
    Mutant("compaction changes what is not committed",
           Compaction.candidates, "min(commit, self._durability.persisted, self._checkpoints.written)",
           "self._chain.end",
           (Test("storage.test_compaction.PassTests.test_the_last_segment_and_the_uncommitted_are_left_alone"),)),
    Mutant("compaction takes the newest record of a key",
           compaction.compact_batch, "(latest(key_or_digest(row.key)) or 0) > row.offset",
           "(latest(key_or_digest(row.key)) or 0) >= row.offset", (Test("records.test_compaction.BatchTests"),)),
    Mutant("retention deletes what is not committed",
           cleaning._ended, "piece.end <= high", "True",
           (Test("cluster.test_cleaning.LimitTests.test_never_above_the_high_watermark"),)),
    Mutant("retention deletes what a group has still to read",
           cleaning._spared, "if needs.known and needs.live is None:", "if True:",
           (Test("cluster.test_cleaning.GroupTests.test_a_live_group_keeps_what_it_has_not_consumed"),
            Test(f"{SCENES}.GroupTests.test_a_group_that_is_behind"))),
    Mutant("groups of a coordinator that does not answer need nothing",
           ConsumedOffsets.needs, "if self._missing or (", "if (",
           (Test("broker.coordinators.test_consumed_offsets.ConsumedTests.test_known_when_every_partition_was_answered_for"),)),
    Mutant("DeleteRecords is answered when the leader alone has deleted",
           Leader.agreed_start, "agreed([own if v == raft.me else self.peers[v].start for v in raft.voters])", "own",
           (Test("raft.test_log_start.StartTests.test_a_start_counts_when_a_majority_has_it"),)),
)
PRODUCERS = (
    Mutant("a repeated batch is stored again",
           ProducerState.check, "elif first != expected:", "elif False:",
           (Test("cluster.test_producers.StateTests.test_retries_are_recognised"), Seeds("producers"))),
    Mutant("a batch is acknowledged as a retry of an aborted one",
           ProducerState.check, "self._check_reuse(known, header)", "pass",
           (Test("cluster.test_partition_transactions"),)),
    Mutant("a producer that was replaced can still write",
           ProducerState.check, "header.producer_epoch < epoch", "False",
           (Test("cluster.test_producers"),)),
    Mutant("followers remember no producers",
           ReplicaProducers.wrote, "self.state.append_all(entry.data)", "pass",
           (Test("broker.replicas.test_acknowledgement.LeaderTests.test_a_follower_remembers_producers"),
            Seeds("producers"))),
    Mutant("committed records are read whose transaction may still lose its end",
           PartitionTransactions.first_undecided, "*[began for _, began in self._ended]", "limit",
           (Test("cluster.test_partition_transactions.PartitionTests.test_it_waits_for_the_commit_of_the_end"),)),
    Mutant("compaction removes the end of a transaction before its records",
           EndedTransactions.rewritten, "needed or number in self._alive", "needed",
           (Test("storage.test_ended_transactions.TransactionTests.test_how_long_an_end_stays"),)),
    Mutant("a request is answered when the first of its partitions is committed",
           PendingProduceResponse.committed, "if self._left:", "if self.done:",
           (Test(f"{SOCKETS}.test_requests_for_two_partitions"),)),
    Mutant("what comes behind a lost batch hears of a gap",
           PendingProduceResponse.settled, "self.connection.refused.note(", "(",
           (Test("broker.replicas.test_produce_shortcut.ShortWayTests.test_what_comes_behind_a_lost_batch"),)),
    Mutant("an answer on the fast path goes to the next client with its descriptor",
           FramedProtocol.connectionLost, "self.detach()", "pass",
           (Test(f"{SOCKETS}.test_the_next_client_with_its_descriptor"),)),
    Mutant("the fast path answers before Python's earlier answers have left",
           ClientProtocol.is_writable, "self.row or ", "",
           (Test(f"{SOCKETS}.test_behind_an_answer_of_python"),)),
    Mutant("answers stay on the fast path of a leader that was replaced",
           FastPath.leadership_lost, "self.take_clients_back()", "pass",
           (Test(f"{SOCKETS}.test_leadership_is_lost"),)),
    Mutant("a client keeps its grants when its ACLs are removed",
           FastPath._prepare, "self.take_clients_back()", "pass",
           (Test(f"{SOCKETS}.test_rights_and_quotas"),)),
    Mutant("a checkpoint frees frames of the fast path whose segments it has not synced",
           AttachedReplicas.track_unreported, "track(*attached.journal_entry)", "pass",
           (Test("broker.replicas.test_fast_path.FastPathTests.test_a_checkpoint_before_a_refresh"),)),
    Mutant("a leader in doubt serves fetches on the fast path",
           AttachedReplicas._report_readable, "not replica.serving or ", "",
           (Test(f"{FETCHES}.test_a_leader_in_doubt"),)),
    Mutant("the fast path serves a topic that the client may not read",
           FetchHandover.hand_over, "not self._authorizer.may(caller, Operation.READ, Resource.TOPIC, topic.name)",
           "False", (Test(f"{FETCHES}.test_acls"),)),
    Mutant("a session forgets the requests that the fast path has served",
           FetchHandover.take_back, "session.epoch = released.session_epoch", "pass",
           (Test(f"{FETCHES}.test_equal_responses"),)),
    Mutant("the fast path serves open transactions to read_committed consumers",
           PartitionTransactions.unstable, "return found + ", "return ",
           (Test(f"{FETCHES}.test_transactions"),)),
    Mutant("nobody syncs what the fast path has left to Python",
           Chain.grew, "self._unsynced.wrote(file, segment, segment.size - nbytes)", "pass",
           (Test("broker.replicas.test_deferred_syncs.DeferredSyncTests.test_batches_beyond_the_limit_are_synced_by_python"),)),
    Mutant("producers are remembered by batches that were cut off",
           Replica.carry_out, "if ready.truncate is not None or lost:", "if False:",
           (Test("broker.replicas.test_overtaken.DeposedTests"),)),
    Mutant("a repeated batch is answered before the first is committed",
           Appends.append_then, "waiters is self._waiters and known.end <= raft.commit", "True",
           (Test("broker.replicas.test_acknowledgement.LeaderTests.test_a_retry_waits_for_its_original"),
            Seeds("producers"))),
    Mutant("min.insync.replicas does not delay the answer",
           StrictWaiters.advance_durable, "min(commit, lead.durable(wanted))", "commit",
           (Test("broker.replicas.test_min_insync.MinInsyncTests.test_the_answer_waits_for_all_three"),)),
    Mutant("publishes wait for a leader that was replaced",
           Replica._fail_waiting, "self.appends.fail()", "pass",
           (Test("broker.replicas.test_min_insync"),)),
)
READERS = (
    Mutant("consumers read what is not committed",
           Replica.high_watermark, "self.raft.commit.offset if", "self.raft.end().offset if",
           (Test("broker.replicas.test_acknowledgement.LeaderTests.test_consumers_read_only_committed_records"),
            Seeds("clients", (4,)))),
    Mutant("clients that follow an older leader are not told",
           PartitionServers.leader, "0 <= epoch < replica.term", "False",
           (Test("broker.kafka.test_fetch.PollTests.test_a_client_that_follows_another_leader_is_told"),)),
    Mutant("consumers at a follower are told that its commit is the group's",
           FetchAttempts._follower_lacks, 'part["fetch_offset"] > replica.high_watermark', "False",
           (Test("broker.kafka.test_follower_reads.FollowerTests.test_what_is_committed"),)),
    Mutant("a learner serves consumers",
           PartitionServers._follows, "replica.members.is_eligible", "True",
           (Test("broker.kafka.test_follower_reads.FollowerTests.test_learners"),)),
    Mutant("a consumer is sent to a replica that lacks its place",
           PartitionServers.nearby, "members.progress(voter).offset >= offset", "True",
           (Test("broker.kafka.test_follower_reads.LeaderTests.test_only_where_the_records_are"),)),
    Mutant("a client goes on with somebody else's fetch session",
           Sessions.of, "session is not None and session.owner != owner", "False",
           (Test("broker.kafka.test_sessions.SessionTests.test_whose_it_is"),)),
    Mutant("damaged records go to consumers",
           LogReader._verified, "verify(data, first.offset, first.term)", "size, first.offset + 1, first.term",
           (Test("storage.test_crash.RotTests.test_a_damaged_record_is_not_read"),)),
    Mutant("a sleeping leader does not look after a replica that is repaired",
           Dormancy.gone, "replica.wake()", "pass",
           (Test("broker.replicas.test_dormancy.DormancyTests.test_a_follower_that_is_repaired"),)),
    Mutant("a node that came back empty is still named as leader",
           ClusterView.met, "del self._hints[group]", "pass",
           (Test("broker.control.test_view.ReportTests.test_a_hinted_leader_that_lost_its_disk"),)),
    Mutant("a group sleeps while a replica lacks records",
           Dormancy._may_sleep, " and all(raft.progress(v) == end for v in others)", "",
           (Test("broker.replicas.test_dormancy"),)),
)
GROUPS = (
    Mutant("a replaced coordinator answers with old offsets",
           Replica.confirmed, "self._driver.confirm()", "0",
           (Test("broker.replicas.test_acknowledgement.LeaderTests.test_a_confirmation_needs_a_new_round"),
            Seeds("clients", (4,)))),
    Mutant("assignments and offsets are answered before they are committed",
           Shard.write, "now_ms = self.wall_ms()", "then(0); then = lambda code: None; now_ms = self.wall_ms()",
           (Seeds("groups in turmoil", (3,)),)),
    Mutant("members that were fenced commit offsets",
           Group.check_commit, "self._check_alive()", "return",
           (Test("cluster.test_groups.RefusalTests.test_fencing"), Seeds("groups", (4,)))),
    Mutant("a coordinator answers before it has read its log",
           Shard.loaded, "self._loading is None", "True",
           (Seeds("groups"),)),
    Mutant("a coordinator of an earlier term writes",
           Shard.write, "if not self.alive:", "if False:",
           (Test("broker.coordinators.test_shards.LeadershipTests.test_a_later_term_is_another_shard"),)),
    Mutant("offsets can be read before they are committed",
           GroupShard.commit, "group.offsets.in_flight.update(offsets.keys())", "group.offsets.keep(offsets)",
           (Test("broker.coordinators.test_shards.LeadershipTests.test_an_offset_is_told_once_it_is_committed"),)),
)
TRANSACTIONS = (
    Mutant("a fenced producer ends the transaction of the next one",
           transitions._check, "row.epoch != asker.epoch or asker.epoch > LAST_EPOCH", "False",
           (Test("cluster.test_transaction_states.TakeoverTests.test_another_producer_takes_over"),)),
    Mutant("a fenced producer takes its ID back while its successor waits for the abort",
           transitions.begin, "replace(fenced, last_epoch=NO_ID)", "fenced",
           (Test("cluster.test_transaction_states.TakeoverTests.test_before_the_successor_retries"),)),
    Mutant("a fenced producer gets the new epoch in the response to its abort",
           transitions._ended_before, " or asker.epoch != row.last_epoch", "",
           (Test("cluster.test_transaction_states.TakeoverTests.test_before_the_successor_retries"),)),
    Mutant("a late client commits what was aborted because it took too long",
           transitions.fence, "epoch=row.epoch + 1, ", "",
           (Test("cluster.test_transaction_states.TakeoverTests.test_too_late"),)),
    Mutant("a coordinator's answer counts though its transaction has ended meanwhile",
           TransactionCoordinators.admit, " == before:", " == before or True:",
           (Test(f"{TRANSACTED}.OlderDialectTests.test_an_end_while_the_coordinator_is_asked"),)),
    Mutant("a coordinator that was replaced answers from memory",
           TransactionCoordinators._confirm, "not await shard.still_leads()", "False",
           (Test(f"{TRANSACTED}.OlderDialectTests.test_a_coordinator_that_was_replaced"),)),
    Mutant("a transaction is complete though a partition has no marker",
           MarkerSender._answered, "if not code or code in FENCED:", "if True:",
           (Test(f"{MARKERS}.SenderTests.test_a_partition_without_a_leader"),)),
    Mutant("offsets of an open transaction are read",
           GroupShard.commit, "if producer is None:", "if True:",
           (Test(f"{TRANSACTED}.OffsetTests.test_with_the_transaction"),)),
    Mutant("a transaction's offsets replace those that were committed after them",
           GroupOffsets.keep, "if self.waiting:", "if False:",
           (Test(f"{TRANSACTED}.OffsetTests.test_a_plain_commit_after_it"),)),
)
OTHERS = (
    Mutant("a datagram that was recorded counts again",
           HeardSender.take, "if -ahead >= WINDOW or self.seen & bit:", "if False:",
           (Test("gossip.test_seal.SealTests.test_each_opens_once"),)),
    Mutant("an older rumour of a death beats the dead node's own word",
           Table.apply, "claim.weight <= entry.claim().weight", "claim.weight[1] <= entry.claim().weight[1]",
           (Test("gossip.test_swim.SwimTests"),)),
    Mutant("the dead are made known to nodes that never knew them",
           Table._learn, "claim.status in (Status.DEAD, Status.LEFT) or ", "",
           (Test("gossip.test_swim.TableTests"),)),
    Mutant("a rule that allows beats one that denies",
           acls._decide, "(rule.allow, rule)", "(not rule.allow, rule)",
           (Test("cluster.test_acls.DecisionTests.test_the_order_of_the_decision"),)),
    Mutant("a login goes on with a password that was changed meanwhile",
           ScramExchange._finish, "self._credential(self._user, self._mechanism) != self._known", "False",
           (Test("broker.kafka.auth"),)),
)
# fmt: on

MUTANTS = (
    *ELECTIONS,
    *REPLICATION,
    *MEMBERS,
    *MEMBERS_IN_MARKERS,
    *DISK,
    *DAMAGE,
    *JOURNAL,
    *FITNESS,
    *SCHEDULES,
    *STEADY,
    *SUBMISSIONS,
    *PACING,
    *DEFERRED,
    *STALLS,
    *TIERS,
    *DELETION,
    *PRODUCERS,
    *READERS,
    *GROUPS,
    *TRANSACTIONS,
    *COORDINATORS,
    *LATE_CALLS,
    *OTHERS,
)
