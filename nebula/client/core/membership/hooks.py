"""The calls of a program's `on_assign` and `on_revoke` that are due.

The hooks may block, so the program's own thread or task runs them: see `nebula.client.partition_hooks`.

Rules:

1. A partition gives no record, and is not fetched, before `on_assign` has returned for it.
2. For each partition the two hooks alternate. Revocations come before assignments.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from nebula.client.core.consuming.consumer import Consumer
from nebula.client.core.consuming.positions import ReadPosition
from nebula.client.core.consuming.starts import Start
from nebula.model import TopicPartition

PartitionHook = Callable[[list[TopicPartition]], Any]
"""The type of `on_assign` and `on_revoke`."""


class HookCall(NamedTuple):
    """One call of a hook."""

    is_assignment: bool
    positions: list[ReadPosition]


class PartitionHooks:
    """Compares a member's partitions with those that its program has been told of."""

    def __init__(self, consumer: Consumer, on_assign: PartitionHook | None, on_revoke: PartitionHook | None) -> None:
        self._consumer = consumer
        self.on_assign, self.on_revoke = on_assign, on_revoke
        self.running: HookCall | None = None
        self._assigns = True
        self._announced: set[ReadPosition] = set()
        """The positions for which `on_assign` has returned, and `on_revoke` has not."""
        self._leaving: set[ReadPosition] = set()
        """The positions that the member is handing over."""

    def follow_positions(self) -> None:
        """The member's partitions have changed."""
        positions = set(self._consumer.positions.values())
        self._leaving &= positions
        for each in positions - self._announced:
            each.awaits_hook = True
        self._update()

    def hand_over(self, positions: Iterable[ReadPosition]) -> None:
        """Make `on_revoke` due for positions that the member still has, and whose records the program has finished."""
        self._leaving.update(positions)
        self._update()

    def end_assignments(self) -> None:
        """Call `on_assign` no more, because the member is about to leave."""
        self._assigns = False
        self._update()

    def is_in_use(self, position: ReadPosition) -> bool:
        """Whether the program may have state for a position that `on_revoke` has yet to store."""
        return position in self._announced or (self.running is not None and position in self.running.positions)

    @property
    def lost(self) -> set[ReadPosition]:
        """The positions that have gone to other members without a call of `on_revoke`."""
        return self._announced.difference(self._consumer.positions.values())

    def _due(self, revokes_all: bool = False) -> HookCall | None:
        if self.running is not None:
            return None
        if revoked := self._announced if revokes_all else self.lost | (self._announced & self._leaving):
            return HookCall(False, sorted(revoked, key=lambda each: each.tp))
        assigned = set(self._consumer.positions.values()) - self._announced - self._leaving
        if not assigned or revokes_all or not self._assigns:
            return None
        return HookCall(True, sorted(assigned, key=lambda each: each.tp))

    def _update(self) -> None:
        self._consumer.set_hook_due(self._due() is not None)

    def begin(self, revokes_all: bool) -> HookCall | None:
        """Take the next call, which `end` must follow.

        :param revokes_all: the program stops reading. If it reads again, it gets `on_assign` first.
        """
        if (call := self._due(revokes_all)) is not None:
            self.running = call
        self._update()
        return call

    def cancel(self) -> None:
        """Make the call that `begin` has returned due again, because the program has not got it."""
        self.running = None
        self._update()

    def end(self, starts: Mapping[TopicPartition, Start] | None) -> None:
        """:param starts: the result of `on_assign`. None: it has failed, and is due again."""
        call, consumer = self.running, self._consumer
        assert call is not None
        self.running = None
        if not call.is_assignment:
            self._announced.difference_update(call.positions)
        elif starts is not None:
            self._announced.update(call.positions)
            for each in call.positions:
                if each.tp in starts and consumer.positions.get(each.tp) is each:
                    consumer.seek(each.tp, starts[each.tp])
                each.awaits_hook = False
        self.follow_positions()
