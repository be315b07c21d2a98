"""Link outages: one link between two nodes loses all packets for a few seconds.

The nodes repeat their pending calls through a third node. When the link is back, TCP delivers the first copies, which
must do no harm. A late copy matters most if its receiver still leads, so most outages cut a link that moves no
leadership of the partitions involved.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from itertools import product
from random import Random

from nebula.cluster.shares.records import TOPIC as SHARE_STATES
from nebula.cluster.transactions.records import TOPIC as TRANSACTION_LOG
from nebula.model import NebulaError
from nebula.testing.storm.new_queues import GROUP_LOG
from nebula.testing.storm.partial_faults import cut_link
from nebula.testing.storm.transactors import TOPIC as LEDGER
from nebula.testing.storm.world import Placement, StormContext

CALLING_TOPICS = (TRANSACTION_LOG, LEDGER), (GROUP_LOG, SHARE_STATES)
"""Pairs of topics. The leaders of the first call those of the second,
to write markers or to initialize share states."""
RANDOM_SHARE = 0.2
"""The share of outages that cut a random link."""


def exposed_links(callers: Sequence[Placement], receivers: Sequence[Placement]) -> list[tuple[str, str]]:
    """The links between two leaders of which neither has a replica of the other's partition."""
    return sorted(
        {
            (caller.leader, receiver.leader)
            for caller, receiver in product(callers, receivers)
            if caller.leader
            and receiver.leader
            and caller.leader not in receiver.replicas
            and receiver.leader not in caller.replicas
        }
    )


def draw_link(placements: Mapping[str, Sequence[Placement]], names: Sequence[str], rng: Random) -> Sequence[str]:
    """The two ends of a link: usually an exposed one, if there is any."""
    by_call = [
        exposed_links(placements.get(caller, ()), placements.get(receiver, ())) for caller, receiver in CALLING_TOPICS
    ]
    exposed = [links for links in by_call if links]
    if exposed and rng.random() >= RANDOM_SHARE:
        return rng.choice(rng.choice(exposed))
    return rng.sample(names, 2)


def choose_link(world: StormContext, rng: Random) -> Sequence[str]:
    """The two ends of the next outage."""
    try:
        placements = world.placements()
    except NebulaError, OSError:  # the node that was asked is being restarted
        placements = {}
    return draw_link(placements, world.cluster.names, rng)


@contextmanager
def outage(world: StormContext, names: Sequence[str], rng: Random) -> Iterator[None]:
    """Cut the link between two nodes, and enter the workloads' contexts of `world.during_outage`."""
    with cut_link(world, names, rng), ExitStack() as programs:
        for context in world.during_outage:
            programs.enter_context(context(names))
        yield
