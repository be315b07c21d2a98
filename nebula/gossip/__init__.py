"""SWIM membership over UDP, which tracks the live nodes and their addresses. Read this first, then `member.py` and
`cluster.py`.

Gossip advises, Raft decides. Everything here is a hint: which members seem alive, where they listen, their metadata. A
hint shortens a wait or a search. It never changes voters, terms, topics or permissions.

**Probing.** Every member pings one other member per interval. It goes round a shuffled list, so each member is probed
within one round (SWIM §4.3). If no ack arrives in time, up to three others are asked to ping the silent member, because
only the path between the two may be broken. If there is still no ack, the member is *suspect*.

**Suspicion.** A suspect has one to two seconds to prove that it is alive. Each further member that suspects it on its
own shortens the wait (Lifeguard's dynamic suspicion). Every ping and every ack to a suspect first says that it is
suspected. The suspect refutes with a higher *number*, and the refutation wins. Without a refutation it is *dead*. A
member that announces its shutdown has *left*.

**Numbers.** Claims about a member are ordered by (number, alive < suspect < dead < left). The higher one wins, whatever
the order of arrival. Only the member itself raises its number. A process begins at a `generation` that it is given, the
wall clock in ms. So a restarted node replaces the claims about its previous process, even at another address. If its
clock has gone back, the first peer that it talks to reports the number to exceed.

**Local health.** A member that gets no acks first assumes that it is slow itself. Missed probes, missing nacks and the
need to refute raise a multiplier on its own timeouts; acks lower it (Lifeguard §3). A process that was stopped for a
while moves all its deadlines by the length of the pause before it suspects anybody.

**Dissemination.** Updates travel with pings and acks, and in datagrams of their own. Each item is sent at most `3 ×
⌈log2(n+1)⌉` times. Members ask each other for the full state when they meet for the first time, or again after one was
believed dead. Every member also does so soon after its start, and then every ten seconds. The full state takes several
datagrams. In it "dead" counts as "suspect", because it may be an outdated claim that the member can still refute.

**Unverified senders.** Every datagram carries a cookie, a keyed hash of the receiver's address, and echoes the cookie
last received from there. A sender that echoes our cookie really receives at the address it claims. Only then is
anything accepted, stored, or answered with claims. A ping from anybody else gets one response, no longer than the
ping, with the cookie and no claims, and nothing is kept. So a forged source address yields no amplification, and no
claim.

**Clusters.** Every datagram names its sender's cluster, and those of other clusters are ignored. A node that belongs to
no cluster yet sends the empty name. Members of a cluster accept only what such a node says about itself, so it cannot
carry the members of one cluster into another. When the node joins a cluster, it clears its table and contacts all
members again.

**Seals.** In a secured cluster every datagram is encrypted and authenticated around all of this (`seal.py`). What no
member has sealed is dropped silently. In an open cluster anybody who can read the datagrams can forge them, and so
change hints.

**Not done here.** Clusters beyond 512 members. New addresses of seeds that are given by name: the caller resolves the
names again.
"""

from nebula.gossip.cluster import GossipCluster, GossipSettings
from nebula.gossip.member import Member, MemberState, Status
from nebula.gossip.messages import MAX_DATAGRAM
from nebula.gossip.seal import Seal

__all__ = ["MAX_DATAGRAM", "GossipCluster", "GossipSettings", "Member", "MemberState", "Seal", "Status"]
