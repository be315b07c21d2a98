"""Worlds whose commit budget or sync rounds are so small that most writes wait, and faults meet them there."""

from contextlib import ExitStack
from unittest import mock

from nebula.broker.replicas import commit_budget, fast_path, sync_scheduler
from tests.support.simulator.cluster.world import BusyWorld, WholeWorld


class TinyBudget(WholeWorld):
    def run(self) -> str:
        with mock.patch.multiple(commit_budget, MIN_BYTES=100, MAX_BYTES=300, LIGHT_BYTES=0, USUAL_REQUEST_BYTES=300):
            return super().run()


class SaturatedWorld(TinyBudget, BusyWorld):
    """Writers publish without a break."""


class SaturatedTransactionsWorld(TinyBudget):
    def __init__(self, seed: int) -> None:
        super().__init__(seed, transacting=True)


def divided_sync_rounds():
    """Let nodes sync one log at a time, and defer only some batches of the fast path."""
    patches = ExitStack()
    patches.enter_context(mock.patch.object(fast_path, "MAX_DEFERRED_BYTES", 400))
    patches.enter_context(mock.patch.multiple(sync_scheduler, FLUSH_BYTES=400, LIGHT_BYTES=120, MAX_GROWTH=0.01))
    return patches


class DividedSyncsWorld(BusyWorld):
    def __init__(self, seed: int) -> None:
        super().__init__(seed, sync_s=0.008)

    def run(self) -> str:
        with divided_sync_rounds():
            return super().run()
