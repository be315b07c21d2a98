"""Which logs are compacted, and when."""

from types import SimpleNamespace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.upkeep.compaction import CompactionRounds
from nebula.cluster.state import ClusterState
from nebula.model import TopicPartition
from nebula.storage import CorruptLog

TIER = "quick"


class RoundsTests(SynchronousTestCase):
    """Two logs of a compacted topic."""

    def test_a_damaged_log_does_not_hold_up_the_others(self) -> None:
        """If this failed, one segment that cannot be read would end every look for work,
        so that no log was compacted any more."""
        looked: list[str] = []

        def replica(name: str) -> Any:
            def save(_at_least: int) -> None:
                looked.append(name)
                raise CorruptLog(name)

            return SimpleNamespace(
                log=SimpleNamespace(compaction=SimpleNamespace(awaits_checkpoint=lambda: True)),
                save_soon=save,
                stopped=False,
            )

        def call_replica(replica: Any, call: Any, *arguments: Any) -> Any:
            try:
                return call(*arguments)
            except CorruptLog:
                del replicas.by_name[next(place for place, each in replicas.by_name.items() if each is replica)]
                return None

        state = ClusterState()
        state.topics.topics["t"] = SimpleNamespace(  # type: ignore[assignment]
            configs={"cleanup.policy": "compact"}, partitions=range(2)
        )
        replicas: Any = SimpleNamespace(
            by_name={TopicPartition("t", n): replica(f"t-{n}") for n in range(2)}, disk_full=False
        )
        cleaner: Any = SimpleNamespace(call_replica=call_replica, is_busy=lambda _replica: False)
        now = [0.0]
        clock: Any = SimpleNamespace(seconds=lambda: now[0], wall_ms=lambda: 0, doubt_ms=lambda: 0)
        rounds = CompactionRounds(1.0, lambda: state, "n1", replicas, cleaner, clock)
        now[0] = 100.0
        rounds.tick()
        self.assertEqual(looked, ["t-0", "t-1"])
