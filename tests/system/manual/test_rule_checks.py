"""Where each rule of `docs/rules.md` is checked in a running node.

A check compares the node's state, or its input, with the rule. It then refuses the request, or stops the replica.
"""

import re
from pkgutil import resolve_name

from twisted.trial.unittest import SynchronousTestCase

from tests.support.references import DOCS

TIER = "quick"

CHECKS = {
    "durability rule 1": "raft.promises:broken_promise",
    "durability rule 2": "raft.promises:broken_promise",
    "durability rule 3": "broker.disk.commit:GroupCommit.request",
    "durability rule 4": "raft.node:RaftNode.lead_now",
    "durability rule 5": "raft.node:RaftNode.lead_now",
    "durability rule 6": "broker.replicas.replica:Replica.serving",
    "durability rule 7": "storage.chain:Chain._write",
    "durability rule 9": "wire.decoding:struct_decoder",
    "durability rule 10": "broker.replicas.drain:Drain.call_replica",
    "durability rule 11": "storage.chain:LogReader.read",
    "durability rule 12": "storage.read_errors:read_readable",
    "durability rule 13": "raft.promises:broken_promise",
    "durability rule 14": "storage.ballots:BallotJournal.open",
    "position rule 1": "raft.tail:Tail.append",
    "position rule 2": "raft.node:RaftNode.set_commit",
    "position rule 3": "raft.runs:entries_of",
    "position rule 4": "storage.outline:Outline.check_start",
    "acknowledgement rule 1": "broker.replicas.replica:Appends.advance",
    "acknowledgement rule 3": "broker.replicas.appends:StrictWaiters.admit",
    "acknowledgement rule 4": "raft.follower:Follower._cut",
    "membership rule 1": "broker.control.cluster_formation:decide_formation",
    "membership rule 3": "raft.node:RaftNode.change",
    "membership rule 4": "raft.election:LeaderElector.planned_change",
    "membership rule 5": "broker.health.fitness.handover:Handover.may_take_over",
    "call rule 1": "broker.network.call_order:CallOrder.unwrap",
    "call rule 2": "broker.coordinators.transaction_markers:MarkerWriter.write_in_term",
    "call rule 3": "broker.network.peers:Peers.greet_again",
    "transaction rule 1": "cluster.transactions.transitions:_may_continue",
    "tier rule 1": "broker.tiers.partition:TieredPartition._upload",
    "tier rule 3": "broker.tiers.partition:TieredPartition.release_local",
    "tier rule 4": "broker.tiers.partition:TieredPartition._delete",
    "tier rule 5": "storage.outline:Outline.check_start",
    "tier rule 6": "broker.tiers.partition:TieredPartition.summaries",
    "tier rule 9": "broker.tiers.reading:ColdReader._load",
    "tier rule 10": "broker.tiers.id_object:StoreIdObject._request",
    "tier rule 11": "cluster.state:ClusterState._check_not_purging",
    "tier rule 12": "broker.tiers.partition:TieredPartition._deletable_before",
    "tier rule 13": "broker.tiers.health:TierHealth.may_delete",
}
NO_STATE = {
    "durability rule 8": "gossip has no access to Raft, which the import contracts check",
    "acknowledgement rule 2": "no code distinguishes the two values",
    "membership rule 2": "Raft has no access to the assignment, which the import contracts check",
    "tier rule 2": "an object's name follows from its content",
    "tier rule 7": "one function builds all names",
    "tier rule 8": "only the store's threads have the bucket",
    **{f"hot path rule {number}": "tests count the work" for number in range(1, 7)},
}
"""The rules about the structure of the code, for which a node has no state to check, and what keeps them."""


class RuleCheckTests(SynchronousTestCase):
    def test_each_rule_has_a_check_or_a_reason(self):
        """If this failed, a new rule would rely on tests alone, and nobody would have decided that."""
        rules = re.findall(r"^### (.+ rule \d+):", (DOCS / "rules.md").read_text(), re.M)
        self.assertEqual(sorted(map(str.lower, rules)), sorted([*CHECKS, *NO_STATE]))

    def test_each_check_exists(self):
        """If this failed, the table would name a check that was moved or deleted."""
        for import_path in CHECKS.values():
            resolve_name(f"nebula.{import_path}")
