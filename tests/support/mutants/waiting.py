"""Mutants of the rules for waiting requests: their outcomes, and what they wait for."""

from nebula.broker.kafka.apis.produce import ProduceApi
from nebula.broker.kafka.client_sockets import ClientSockets
from nebula.broker.kafka.server import ClientProtocol
from nebula.broker.replicas.commit_budget import CommitBudget
from nebula.broker.replicas.slow_followers import CommitQuorum, SlowFollowers
from nebula.raft.election import LeaderElector
from tests.support.mutants.catchers import Seeds, Test
from tests.support.mutants.mutation import Mutant

PLAIN_PRODUCERS = Seeds("plain producers under overload", most=10)
SLOW_FOLLOWERS = Test("broker.replicas.test_slow_followers")

# fmt: off
WAITING = (
    Mutant("waiting: a close discards the requests that arrived before it",
           ClientProtocol.connectionLost, "bool(self._later or self._held)", "False",
           (Test("broker.kafka.test_waiting_requests.TlsTests"), PLAIN_PRODUCERS)),
    Mutant("waiting: a request is refused for having waited, and later ones overtake it",
           ProduceApi._produce_all, "self._append(topic, name, part, row, version, call)",
           "waited_s = self.budget._clock.seconds() - account.queued_at\n"
           "                if body['acks'] and body['timeout_ms'] / 1000 < waited_s < 1e9:\n"
           "                    account.queued_at = -1e10\n"
           "                    raise CallRefused(errors.REQUEST_TIMED_OUT)\n"
           "                self._append(topic, name, part, row, version, call)",
           (PLAIN_PRODUCERS,)),
    Mutant("waiting: all partitions share the queue of a slow follower",
           CommitBudget.assign, "self._followers.follower_for(group)", "None",
           (SLOW_FOLLOWERS, Seeds("a slow follower", most=4))),
    Mutant("waiting: a strict partition counts as one that needs a majority",
           CommitQuorum.of, "partition.min_durable", "1",
           (SLOW_FOLLOWERS,)),
    Mutant("waiting: a new producer waits behind the bytes of another quorum",
           SlowFollowers.take_probe, "bool(others) and quorum not in others", "False",
           (SLOW_FOLLOWERS, Seeds("a slow follower", (1,), most=4))),
    Mutant("waiting: the producers of a slow partition return to the fast path",
           ClientSockets._attach, " or connection.account.follower", "",
           (Test("broker.kafka.test_back_pressure.SlowFollowerTests"),)),
    Mutant("waiting: a candidate gives up while its own ballot is being stored",
           LeaderElector.tick, "not self._raft.is_ballot_stored", "False",
           (Test("raft.test_slow_ballots"), Seeds("slow disks on a majority", (4,), most=6))),
    Mutant("waiting: a candidate never waits for a slow voter",
           LeaderElector.vote_reply, "self._allow_for_ballot(self._asked_at)", "pass",
           (Test("raft.test_slow_ballots"), Seeds("slow disks on a majority", (1,), most=6))),
)
