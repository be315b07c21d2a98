"""Mutants of durability rules 11 to 14: verified reads, read errors, forgotten acknowledgements and forgotten votes."""

from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.raft.election import LeaderElector
from nebula.raft.follower import Follower
from nebula.raft.node import RaftNode
from nebula.storage import BallotJournal, NebulaLog, journal_replay, read_errors
from nebula.storage.chain import LogReader
from nebula.storage.journal import NodeJournal
from nebula.storage.journal_replay import JournalContents
from nebula.storage.recovery import Recovery
from nebula.storage.small_files import Quarantine
from tests.support.mutants.catchers import Model, Seeds, Test
from tests.support.mutants.mutation import Mutant

FILES = "storage.test_corruption"
ELECTIONS = "raft.test_forgetting.ElectionTests"
CATCHING_UP = "raft.test_forgetting.CatchingUpTests"
JOURNAL = "storage.test_journal.CorruptionTests"
BALLOTS = "storage.test_ballots.CorruptionTests"
REPAIRS = "broker.replicas.test_repair.RepairsTests"

# fmt: off
DAMAGE = (
    Mutant("durability 11: a fetch verifies only its first batch",
           LogReader._verified, "if intact < size and", "if (intact := intact and size) < size and",
           (Test(f"{FILES}.FlippedBitTests.test_consumers"),)),
    Mutant("durability 11: a marker's term is sent unverified",
           LogReader.read, "term != position.term and", "False and",
           (Test(f"{FILES}.FlippedBitTests.test_followers"),)),
    Mutant("durability 11: a search by time trusts the headers",
           LogReader._records_since, ", check=True", "",
           (Test(f"{FILES}.FlippedBitTests.test_searches_by_time"),)),
    Mutant("durability 12: a failed read is not repeated",
           read_errors.read_readable, "pages, end = ", "return b'', True\n    pages, end = ",
           (Test(f"{FILES}.UnreadableTests.test_an_error_that_does_not_repeat"),)),
    Mutant("durability 12: an unreadable batch is taken for a torn write",
           Recovery._readable_batches, "self._unreadable = True", "pass",
           (Test(f"{FILES}.UnreadableTests.test_it_is_no_torn_write"),)),
    Mutant("durability 12: a replica stops without a note of its end",
           Replicas.give_up, "self._drain.retry_if_disk_full(replica.log.note_corruption)", "pass",
           (Test(f"{REPAIRS}.test_an_unreadable_sector"),)),
    Mutant("durability 13: a mark is taken for the former end",
           Recovery._check_end, "is_exact = end < known == self._noted", "is_exact = end < known",
           (Test(f"{FILES}.FormerEndTests.test_a_mark_is_only_a_lower_bound"),)),
    Mutant("durability 13: a log leaves its quarantine at the lower bound",
           NebulaLog._release_quarantine, "self.former_end_unknown or ", "",
           (Test(f"{FILES}.FormerEndTests.test_a_mark_is_only_a_lower_bound"),)),
    Mutant("durability 13: a quarantine file is not verified",
           Quarantine.decode, "found.encode() != data", "False",
           (Test(f"{FILES}.SmallFileTests.test_a_corrupt_quarantine_file"),)),
    Mutant("durability 13: a truncated journal is taken for a torn one",
           journal_replay._read_contents, "and size < ", "and 0 > ",
           (Test(f"{JOURNAL}.test_a_truncated_or_missing_file"), Seeds("damaged files", (68, 416)))),
    Mutant("durability 13: the journal's size is not recorded",
           NodeJournal._grow, "self._disk.replace_file(self._layout.journal_size, encode_size(end))", "pass",
           (Test(f"{JOURNAL}.test_a_truncated_or_missing_file"),)),
    Mutant("durability 13: an unreadable frame is taken for a torn one",
           JournalContents.read, "=scan.has_read_errors", "=False",
           (Test(f"{JOURNAL}.test_an_unreadable_last_frame"),)),
    Mutant("durability 13: two bad frames at the end are taken for a torn one",
           JournalContents.read, "scan.newest > contents.next_number", "False",
           (Test(f"{JOURNAL}.test_two_frames_at_the_end"),)),
    Mutant("durability 13: the vote of a node that may have forgotten makes a majority",
           LeaderElector._won, "granted - self.campaign.if_unanimous", "granted",
           (Test(f"{ELECTIONS}.test_it_makes_no_majority"), Seeds("damaged files"), Model("a damaged follower"))),
    Mutant("durability 13: only its pre-vote is conditional",
           LeaderElector.vote, "granted and raft.former_end_unknown", "False",
           (Test(f"{ELECTIONS}.test_its_vote_makes_no_majority_without_pre_votes"), Model("a damaged follower"))),
    Mutant("durability 13: its vote for itself makes a majority",
           LeaderElector.ballot_persisted, "self._raft.former_end_unknown", "False",
           (Test(f"{ELECTIONS}.test_its_vote_makes_no_majority_without_pre_votes"), Model("a damaged follower"))),
    Mutant("durability 13: a unanimous election is not won",
           LeaderElector._won, "len(granted) == len(voters) > 0", "False",
           (Test(f"{ELECTIONS}.test_all_are_damaged"), Model("one of two is damaged"))),
    Mutant("durability 13: the quarantine ends before the leader's commit",
           Follower.append, "bound_quarantine(message.commit)", "bound_quarantine(START)",
           (Test(f"{CATCHING_UP}.test_it_waits_for_the_commit"), Model("a damaged follower"))),
    Mutant("durability 13: the quarantine ends before the leader's marker",
           RaftNode.bound_quarantine, ", Position(self.term, 0)", "",
           (Test(f"{CATCHING_UP}.test_a_leader_that_has_committed_nothing_yet"), Model("a damaged leader"))),
    Mutant("durability 13: an idle leader is not made to probe",
           Follower.heartbeat, "match = START", "pass",
           (Test(f"{CATCHING_UP}.test_an_idle_leader"), Model("a damaged follower"))),
    Mutant("durability 13: a replica becomes dormant before its quarantine is bounded",
           Replica.busy, " or self._driver.former_end_unknown", "",
           (Test(f"{JOURNAL}.test_the_quarantine_ends"),)),
    Mutant("durability 14: a ballot is written to one file",
           BallotJournal.append, "zip(self.files, self._sizes, strict=True)", "zip(self.files[:1], self._sizes)",
           (Test(f"{BALLOTS}.test_one_corrupt_file_loses_no_vote"),)),
    Mutant("durability 14: a corrupt record is taken for a torn one",
           BallotJournal._load, "(at == end or _has_lost_sector(raw, end, at))", "True",
           (Test(f"{BALLOTS}.test_a_corrupt_record_without_a_copy"),)),
    Mutant("durability 14: a node starts without its ballots",
           BallotJournal.open, " or disk.exists(layout.marks)", "",
           (Test(f"{BALLOTS}.test_both_files_are_gone"),)),
)
# fmt: on
