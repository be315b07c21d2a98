"""Raft: how the replicas of a partition keep the same log.

Every partition of every topic is a Raft group, and so is the controller (group 0). This package is the protocol and
nothing else: it knows no topic, no file, no socket, no clock. The code around it, which does know them, is called the
*shell* here. The main inputs are `step` (a peer's message), `tick` (the time), `propose`, `change` and `transfer`
(requests), and `persisted`, `ballot_persisted`, `installed` and `applied` (what the shell has done). Outputs are
collected in a `Ready`, which the broker's drain asks for once per reactor turn. So a whole cluster runs in one process,
from one seed, without waiting for anything (`tests.support.simulator`). Only this package changes Raft's state:
`interface.py` declares what the shell may read and call.
Within a term the shell's fast path may append, replicate and commit in C; `offload.py` checks that work and applies it.

The paper is Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (2014, extended version), cited
as §; what it leaves out is in Ongaro's dissertation (2014), cited by that word. Read `node.py` after this, then
`follower.py`, `leader.py`, `progress.py` and `election.py`; the scripts in `tests/raft/scripts` show all
of it as stories.

The log
=======

The Raft log *is* the partition's log: Kafka record batches, as the producer sent them. There is no index of entries
beside the offsets of records. A `Position` in the log is an end offset and the term of the last entry before it,
written offset@term. Positions are compared by term, then offset, which is exactly the paper's "more
up-to-date" (§5.4.1).

An entry is one batch. A *data batch* of n records covers n offsets. A *term marker* is a control batch that covers
none: the first entry of every term, so that a fresh topic's first record has offset 0 and elections leave no holes in
it. A *membership change* is part of a term marker, or else a control batch that covers one offset. Every term's entries
are appended by one leader, first its marker, then batches that each move the end; so no two entries of all history end
at the same position, and a position may stand wherever the paper has (index, term): in the consistency check, the vote,
the commit rule. A second zero-width entry in one term would break this; there is none.

Four positions in one log matter. `start` is where it begins. What lay before was deleted; the start record keeps what
is still needed of it (the terms, the voters in force, the producers, group 0's snapshot). Everything up to `commit` is
final: no failure that Raft survives can lose or change it. `end` is where the log ends; what lies between commit and
end may still be cut off. `persisted_end` is how much of the log is on this node's disk.

Here the leader of term 1 took two batches and was replaced. Its second batch had reached no other replica:

    entry         marker   3 records   2 records   marker   1 record   membership change
    old leader    0@1      3@1         5@1
    new leader    0@1      3@1                     3@2      4@2        5@2
    follower      0@1      3@1                     3@2      4@2

Each entry is shown by the position after it. The first two logs both end at offset 5, but 5@2 is later than 5@1, and so
is 3@2: the old leader gets no vote from the others. When it hears the new one, it cuts its log back to 3@1, the last
position that they share. Two of three have 4@2, so the commit is there; the membership change may still be cut off.

`Tail` is the log as Raft sees it: what is written, overlaid with what was decided in this turn and not yet given to the
drain. `LogView` says what Raft needs of the log underneath; `storage.NebulaLog` has that shape.

Durability
==========

A promise leaves only after what it promises is on disk. There are three promises:

- A vote, and anything said in a new term: the ballot (term and vote) must be durable first.
  `promise` holds messages back until it is; `send` is for messages that promise nothing.
- An acknowledgement: a follower reports `min(on disk, verified)`, where *verified* is how far its log is known to be
  this leader's. Heartbeats, repeated appends and empty appends are answered by the same rule (durability rule 1).
  Entries that a follower wrote for an earlier leader do not count until the present leader is known to have them too.
  This holds even if both leaders are the same node, because that node may have lost its tail in between.
- The leader's own copy: the leader counts itself by `persisted_end`, like any other voter.
  A group of one commits when its own disk has the batch, not before.

The disk reports completion asynchronously. `persisted(end)` for an entry that was cut and replaced in the meantime is
ignored, because its position is no longer in the log.

Election
========

A follower that hears no leader for one to two election timeouts, drawn afresh each time, asks for *pre-votes*
(dissertation §9.6): would you vote for me? The question changes no state anywhere. A node refuses if it hears the
leader, leads itself, or has the longer log. With a majority of pre-votes the follower takes the next term, votes for
itself, and asks for votes once that ballot is on disk. So a node that was cut off for an hour comes back without having
raised a term, and deposes no leader.

A leader that hears no majority for an election timeout steps down (*check quorum*, dissertation §6.2), even if its own
messages still arrive. If a leader's process did not run for longer than an election timeout (stopped, paused,
overloaded), the shell notices that before it handles any waiting message. After a pause of less than two timeouts it
calls `resume`, and serves no reads until a majority has confirmed the leader (durability rule 6). After a longer one it
calls `tick`, and the leader steps down. A write needs a majority anyway.

*Evidence* is what the shell knows of a leader's process: its connections broke and new ones are refused, or gossip says
that it is dead. Evidence shortens the wait before a pre-vote to a fraction of a heartbeat, staggered between the
voters, and allows other nodes to grant that pre-vote. It changes no vote, no term and no leader. False evidence causes
at worst an orderly change of leaders. With true evidence a dead leader is replaced in tens of milliseconds. If the
first candidate's log is too short, the voter that refuses it campaigns at once.

A node whose disk lost data that it had acknowledged is in *quarantine* until a leader has brought its log back to where
it was: it does not campaign, and votes only for logs that reach as far as its own did. If it does not know how far that
was, its vote counts only in a unanimous election, until a leader's append has told it how much is committed.

A healthy group need not be ticked. Its nodes agree to stop, and `resume` it later. The silence in between is not taken
for a failure (`broker/replicas/dormancy.py`). Appends and acknowledgements need no clock, so they continue meanwhile.
The shell then does the timers' work: it notices a leader that is gone and an append that is lost
(`broker/replicas/steady.py`).

Replication
===========

A leader has a `Progress` for each peer. It begins with a *probe*: one append, to see whether the logs agree there. Once
the peer agrees, the leader streams without waiting for responses, as far as a window of bytes allows. For a peer that
is further behind, the leader reads from disk at the pace of the acknowledgements, so a large lag costs no memory. If
`match` stands still for an election timeout, a run may be lost, and the leader sends an empty probe behind the last
one. It sends entries again only if the peer rejects that. A silent peer gets heartbeats only, so nothing is read from
disk for it; the leader probes it again once it has answered one.

A *run* is the batches of one append. Before a follower accepts any of it, it checks every batch's checksum and that the
batches continue its log. It refuses a corrupt run. The leader then checks its own bytes: if they are the cause, its
replica stops; otherwise it sends the run again after a pause that doubles each time.

If the follower does not have the position that a run continues, it rejects the run, and says where its own entries of
that term, or of the nearest earlier one, end. The leader goes back to that position, or to the end of that term in its
own log: one round trip per term in dispute, however long the tail. The follower cuts off what contradicts the leader. A
cut below the commit is an `InvariantBroken`, which stops the replica. The exception is a topic with `write.caching`,
where an acknowledgement never meant more than a page cache: there the loss is reported.

A follower whose log ends before the leader's start gets an `Install`: the start record, and then batches from there. If
it has that position after all, it keeps what follows (§7). The start itself travels on heartbeats, and only grows.

Commit
======

The commit moves to the largest position that a majority of the voters has on disk, if it is of the leader's own term
(§5.4.2). Older entries are committed with it, never by counting: figure 8 of the paper is a script here. A new leader's
marker lets it commit the entries that it inherited even if no client writes. Followers learn the commit from appends
and heartbeats, and take `min(commit, verified)`.

The shell acknowledges a record as soon as the commit has passed it. If a topic's `min.insync.replicas` is above a
majority, that acknowledgement waits for more replicas (`Leader.durable`); the commit does not.

Reads
=====

A leader serves committed state only once its own marker is committed and applied (`serving`). Before that it may not
know that its predecessor's last acknowledged entries are committed. Reads that must be current (the end of a log, a
group's offsets, the controller's state) ask for a heartbeat round that begins after the request came, and are answered
when a majority has replied to it (dissertation §6.4). Many reads share one round. Leases are not used, because clocks
and evidence may be wrong.

Membership
==========

One voter is added or removed at a time (dissertation §4.1), so that any majority of the old voters and any majority of
the new ones overlap. A change takes effect when it is appended, at leader and followers alike, and is undone when it is
truncated; `Membership` keeps the earlier ones. A change may begin only when the leader's marker is committed (the
correction of 2015), and so is the change before it. New members are learners first: they receive the log and have no
vote. The shell promotes a learner that has caught up.

A leader that is removed continues leading, without counting itself, until the change is committed. Then it asks the
voter with the most complete log to campaign, and steps down. A removed node that never learned of its removal asks for
pre-votes, and is refused.

A voter is a name *and* the incarnation of its disk. A node that returns with an empty disk is another voter. It has no
vote until it has caught up as a learner and has replaced the voter that it was before. So it can never help to elect a
leader that lacks records which its old disk had acknowledged.

Two voters need each other for everything. A leader that was alone before may take the second one's vote back at any
time, even if the second never confirmed that it votes: all majorities of one and of two include that leader. When the
disk of one of two voters is gone permanently, the shell says so (`continue_without`). The other voter has everything
that both committed, and goes on alone.

Leadership is handed over by `transfer` (dissertation §3.10). The leader accepts nothing new, brings the target up to
its own end, and tells it to campaign at once. After an election timeout it gives up and continues leading.

Changes that take no offset
===========================

A partition's end offset must follow its last record, and a term has room for only one entry without width. So the *term
marker* carries the change. The leader of term t checks the usual conditions, and stands for *re-election* in t+1 at
once. If it wins exactly that term, its marker names the new members. No other node can have led in between, so its
committed marker of t still excludes every competing change. If it loses, the change is dropped, and the shell asks
again. A leader that is to remain the only voter needs no vote but its own, in this one election.

Such a marker is a term marker in every other respect. It has a position of its own, so it is ordered, matched,
committed and truncated like any other, and several changes without a record between them are 7@2, 7@3, 7@4. Recovery
reads the members from it, compaction keeps it, and a start record takes them over. The fast path never sees a change:
it works within one term, and only after the marker is committed.

The leader does not step down for its re-election, so that no client's request fails:

- It goes on appending entries of term t, of which it is still the only author. It neither sends nor commits them before
  it has won. So no voter gets ahead of the position in its request for votes, and that position understates its log.
  To all other nodes, it might as well have appended these entries before it stood.
- If it wins, it has led without interruption since `Leader.first_term`, and its log was never cut. So the commit of the
  new marker also commits, unchanged, every entry for which a client waits. Its commit was current throughout, so it
  keeps serving reads. What its peers have acknowledged stays true, but only positions of t+1 can move the commit.
- If it hears of another leader or a later term, or has not won after `REELECTION_TIMEOUTS`, it is deposed as usual.

Both forms of a change obey the same conditions, and every node reads both. So the form is each
leader's own choice: one log may alternate between them.

What is not done here
=====================

- Joint consensus: reassignments of several replicas are walked one voter at a time (`broker/control/replica_mover.py`).
- A window that adapts to the link; compression of what is replicated.
- Leases for reads; reads from followers that are not consumers' fetches below the commit.
- Votes are not refused merely because a leader was heard lately (dissertation §4.2.3). Pre-votes are,
  and this code asks for votes without them only on behalf of the leader. A faulty peer could do so at any time.

Caveats
=======

- Safety rests on fsync. A disk that reports a sync it has not done can lose what was acknowledged once more than a
  minority of such disks lose power together. A failed write or sync ends the node; it is never tried again.
- Two nodes with copies of one disk are one voter twice. Raft cannot tell them apart; the shell must prevent it.
- Timeouts are in one node's monotonic seconds.
  Clocks that run at different speeds make elections slow or frequent, never wrong.
- Evidence helps only if a majority has it. If a bad switch separates each of three nodes from one other, they may elect
  leader after leader until the network settles. Nothing is lost by that.
- A leader accepts up to `MAX_UNCOMMITTED` bytes beyond its commit and then refuses: a group without a majority must not
  grow. The batch that passes the bound is accepted whole.
"""

from nebula.raft.messages import Ballot
from nebula.raft.node import ChangeRefused, Overloaded, RaftNode, RaftSettings, Ready

__all__ = ["Ballot", "ChangeRefused", "Overloaded", "RaftNode", "RaftSettings", "Ready"]
