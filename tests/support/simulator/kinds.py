"""The kinds of simulated worlds, by name. Each makes a world from a seed, and `run` plays it."""

from collections.abc import Callable
from typing import Any

from tests.support.simulator.cluster.damage import DamagedDisks
from tests.support.simulator.cluster.events import EventWorld
from tests.support.simulator.cluster.failing_keys import FailingKeyWorld
from tests.support.simulator.cluster.handovers import HandoverComparison
from tests.support.simulator.cluster.job_limits import LimitedWorld
from tests.support.simulator.cluster.job_steering import LateOrderWorld, SteeredWorld
from tests.support.simulator.cluster.job_tenants import (
    InterleavedWorld,
    LateTicketWorld,
    LongTenantJobsWorld,
    TenantWorld,
)
from tests.support.simulator.cluster.jobs import (
    CeleryWorker,
    EarlyCeleryWorker,
    JobWorld,
    LoopWorker,
    PrefetchingWorker,
    RetryingWorker,
    RunWorker,
    TrickleWorld,
)
from tests.support.simulator.cluster.late_call_worlds import (
    LateCallWorld,
    LateMirrorWorld,
    LateTieredWorld,
    LateUpgradeScene,
    LateWriteWorld,
)
from tests.support.simulator.cluster.long_jobs import LongJobsWorld
from tests.support.simulator.cluster.mirrors import MirrorWorld
from tests.support.simulator.cluster.partial import PartialFailureWorld
from tests.support.simulator.cluster.plain_producers import PlainProducersWorld
from tests.support.simulator.cluster.restoring import RestoringWorld
from tests.support.simulator.cluster.retry_resets import LateRetryLetterWorld, RetryResetWorld
from tests.support.simulator.cluster.saturated import DividedSyncsWorld, SaturatedTransactionsWorld, SaturatedWorld
from tests.support.simulator.cluster.short_jobs import ShortJobsWorld
from tests.support.simulator.cluster.tiers import TieredWorld
from tests.support.simulator.cluster.under_load import (
    BulkLoadWorld,
    SlowFollowerWorld,
    SlowMajorityWorld,
    ThinLinkWorld,
    UnequalWorld,
)
from tests.support.simulator.cluster.world import BusyWorld, WholeWorld
from tests.support.simulator.partition.compaction import CompactedWorld
from tests.support.simulator.partition.damage import DamagedWorld
from tests.support.simulator.partition.groups import GroupWorld
from tests.support.simulator.partition.links import steady
from tests.support.simulator.partition.observed import ObservedWorld
from tests.support.simulator.partition.plots import FigureEight, ForgottenVote
from tests.support.simulator.partition.transacting import CompactedTransactionWorld, TransactionWorld
from tests.support.simulator.partition.world import World

REELECTED = (
    "plain", "turmoil", "producers in turmoil", "clients and deletions", "clients and rot", "full disks",
    "failing disks", "write caching", "compaction", "transactions",
)  # fmt: skip
"""The kinds that are also played with frequent changes of members in term markers."""
ONE_GROUP: dict[str, Callable[[int], World]] = {
    "plain": lambda seed: World(seed, seconds=8.0),
    "turmoil": lambda seed: World(seed, seconds=4.0, turmoil=True),
    "producers": lambda seed: World(seed, seconds=6.0, producing=True),
    "producers in turmoil": lambda seed: World(seed, seconds=4.0, producing=True, turmoil=True),
    "deletions": lambda seed: World(seed, seconds=8.0, cleaning=True),
    "clients": lambda seed: ObservedWorld(seed, seconds=6.0),
    "clients in turmoil": lambda seed: ObservedWorld(seed, seconds=4.0, turmoil=True),
    "clients and deletions": lambda seed: ObservedWorld(seed, seconds=6.0, cleaning=True),
    "clients and rot": lambda seed: ObservedWorld(seed, seconds=6.0, rot=True),
    "rot": lambda seed: World(seed, seconds=6.0, rot=True),
    "damaged files": DamagedWorld,
    "full disks": lambda seed: World(seed, seconds=6.0, full=True),
    "failing disks": lambda seed: World(seed, seconds=4.0, failing=True),
    "write caching": lambda seed: World(seed, seconds=6.0, caching=True),
    "compaction": CompactedWorld,
    "compaction and rot": lambda seed: CompactedWorld(seed, rot=True),
    "transactions": lambda seed: TransactionWorld(seed, seconds=6.0),
    "transactions in turmoil": lambda seed: TransactionWorld(seed, seconds=4.0, turmoil=True),
    "transactions and deletions": lambda seed: TransactionWorld(seed, seconds=6.0, cleaning=True),
    "compacted transactions": CompactedTransactionWorld,
    "compacted transactions and rot": lambda seed: CompactedTransactionWorld(seed, rot=True),
    "groups": lambda seed: GroupWorld(seed, seconds=8.0),
    "groups in turmoil": lambda seed: GroupWorld(seed, seconds=8.0, turmoil=True),
    "re-elections": lambda seed: ONE_GROUP[REELECTED[seed % len(REELECTED)]](seed).reelect_often(),
}
"""Worlds with a single Raft group.
Each is played with a group that is always awake, and as "steady KIND" with one that becomes steady."""


def _steady(make: Callable[[int], World]) -> Callable[[int], World]:
    return lambda seed: steady(make(seed))


STEADY = {f"steady {kind}": _steady(make) for kind, make in ONE_GROUP.items()}
LATE_CALLS: dict[str, Callable[[int], Any]] = {
    "late calls": LateCallWorld,
    "late writes of nodes": LateWriteWorld,
    "late calls of mirrors": LateMirrorWorld,
    "late calls of tiers": LateTieredWorld,
    "late calls before an upgrade": LateUpgradeScene,
    "paused and limited jobs": lambda seed: LimitedWorld(
        seed, (RunWorker, PrefetchingWorker, RetryingWorker, CeleryWorker)[seed % 4]
    ),
    "steered jobs": SteeredWorld,
    "late orders for workers": LateOrderWorld,
    "late tickets of tenants": LateTicketWorld,
    "late letters of retries": LateRetryLetterWorld,
}
WORLDS: dict[str, Callable[[int], Any]] = {
    "whole nodes": lambda seed: WholeWorld(seed, 4.0),
    "transactions of whole nodes": lambda seed: WholeWorld(seed, 4.0, transacting=True),
    "queues of whole nodes": lambda seed: WholeWorld(seed, 4.0, queueing=True),
    "IDs and versions": EventWorld,
    **LATE_CALLS,
    "jobs of run": lambda seed: JobWorld(seed, RunWorker),
    "jobs of run with long retries": lambda seed: JobWorld(seed, RetryingWorker),
    "resets of waiting retries": RetryResetWorld,
    "jobs of run with prefetch": lambda seed: JobWorld(seed, PrefetchingWorker),
    "jobs for idle workers": lambda seed: TrickleWorld(seed, (RunWorker, PrefetchingWorker)[seed % 2]),
    "short jobs": ShortJobsWorld,
    "long jobs": LongJobsWorld,
    "jobs of tenants": TenantWorld,
    "interleaved tenants": InterleavedWorld,
    "failing keys": FailingKeyWorld,
    "long jobs of tenants": LongTenantJobsWorld,
    "jobs of the queue loop": lambda seed: JobWorld(seed, LoopWorker),
    "jobs of Celery": lambda seed: JobWorld(seed, CeleryWorker),
    "jobs of Celery with early acknowledgement": lambda seed: JobWorld(seed, EarlyCeleryWorker, size=1 + seed % 2 * 2),
    "busy nodes": BusyWorld,
    "busy nodes with slow disks": lambda seed: BusyWorld(seed, sync_s=0.004),
    "busy nodes with overlapped syncs": lambda seed: BusyWorld(seed, seconds=3.0, latency_s=0.001),
    "busy nodes with divided syncs": DividedSyncsWorld,
    "saturated nodes": SaturatedWorld,
    "transactions on saturated nodes": SaturatedTransactionsWorld,
    "partial failures": PartialFailureWorld,
    "unequal nodes": UnequalWorld,
    "catch-up over a thin link": ThinLinkWorld,
    "bulk load": BulkLoadWorld,
    "plain producers under overload": PlainProducersWorld,
    "a slow follower": SlowFollowerWorld,
    "slow disks on a majority": SlowMajorityWorld,
    "handovers": HandoverComparison,
    "damaged disks of whole nodes": DamagedDisks,
    "moves during a restore": RestoringWorld,
    "mirrors": MirrorWorld,
    "tiers": TieredWorld,
    "transactions in tiers": lambda seed: TieredWorld(seed, transacting=True),
    "queues in tiers": lambda seed: TieredWorld(seed, queueing=True),
    **ONE_GROUP,
    **STEADY,
    "a forgotten vote": ForgottenVote,
    "figure eight": FigureEight,
}
"""The kinds that must pass with every seed."""
