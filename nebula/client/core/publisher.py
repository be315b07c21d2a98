"""Accepts what callers publish, in their order. While the byte budget is used up, publishes wait here for room."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any

from nebula.client.core.batches import Publication, Publications, Target
from nebula.client.core.loop import Loop
from nebula.client.core.outgoing import Outgoing, PublishCall
from nebula.client.core.producer import Producer
from nebula.client.core.promise import Promise
from nebula.errors.client import BufferFull, ClientError, TimedOut
from nebula.errors.words import counted


class Publisher:
    """Runs in the core's turns. It holds only what callers published before they learned that they must wait: some milliseconds' worth."""

    def __init__(self, loop: Loop, producer: Producer) -> None:
        self._loop = loop
        self._producer = producer
        self._waiting: deque[PublishCall] = deque()
        self._gates: list[Promise[None]] = []

    def __bool__(self) -> bool:
        """Do publishes wait? Then callers have to wait too."""
        return bool(self._waiting)

    @property
    def left(self) -> int:
        """How many records are not acknowledged yet."""
        return self._producer.left + sum(len(each.rows) for each in self._waiting)

    def one(self, topic: str, row: Outgoing, seconds: float | None = None) -> Publication:
        """Publish a record. The promise gives its place; cancelling withdraws it if it was not sent yet.

        :param seconds: how long the caller waits; None: until the record is acknowledged or has failed.
        """
        promise = Publication(self._loop, topic, self.withdraw)
        self.publish(topic, row, promise)
        self._limit(promise, seconds)
        return promise

    def many(
        self, topic: str, rows: Sequence[Outgoing | ClientError], seconds: float | None = None
    ) -> Publications:  # fmt: skip
        """Publish records. The promise gives their places in order, or the first error once all records are settled.

        Cancelling does not stop them from being published.
        """
        promise = Publications(self._loop, topic, len(rows))
        if rows:
            self._queue(PublishCall(topic, rows, promise))
            self._limit(promise, seconds)
        return promise

    def publish(self, topic: str, row: Outgoing, target: Target) -> None:
        """Publish a record, now or when all earlier publishes are accepted. `target` learns the outcome."""
        if not self._waiting:
            try:
                self._producer.accept_one(topic, row, target)
                return
            except BufferFull:
                pass
            except ClientError as refused:
                self._producer.spoil(refused)
                target.failed(0, refused)
                return
        self._queue(PublishCall(topic, (row,), target))

    def publish_now(self, topic: str, row: Outgoing, target: Target) -> None:
        """As `publish`, for a caller that does not wait for room. :raises ClientError: the record is refused."""
        self._overtake_none(row[1])
        self._producer.accept_one(topic, row, target)

    def many_now(self, topic: str, rows: Sequence[Outgoing | ClientError]) -> Publications:
        """As `many`, for a caller that does not wait for room. :raises ClientError: all are refused."""
        promise = Publications(self._loop, topic, len(rows))
        publish = PublishCall(topic, rows, promise)
        try:
            self._overtake_none(publish.size)
            self._producer.accept(publish)
        except ClientError as refused:
            self._producer.spoil(refused)
            raise
        return promise

    def _overtake_none(self, size: int) -> None:
        if self._waiting:
            raise BufferFull("earlier records still wait for room", size=size)

    def _queue(self, publish: PublishCall) -> None:
        self._waiting.append(publish)
        if len(self._waiting) == 1:
            self._take()

    def _limit(self, promise: Publication | Publications, seconds: float | None) -> None:
        if seconds is not None and not promise.done:
            timer = self._loop.at(self._loop.now + seconds, self.give_up, promise, seconds)
            promise.then(lambda _settled: timer.cancel())

    def room(self) -> Promise[None]:
        """Resolved when nothing waits and the budget has room."""
        if not self._waiting:
            return self._producer.room()
        gate: Promise[None] = self._loop.promise()
        self._gates.append(gate)
        return gate

    async def room_by(self, deadline: float) -> None:
        """Wait for room. :raises BufferFull: there is none by the deadline."""
        room = self.room()
        late = BufferFull(f"{self._producer.held} bytes are still not acknowledged")
        timer = self._loop.at(deadline, room.reject, late)
        try:
            await room
        finally:
            timer.cancel()

    async def flush(self, deadline: float) -> None:
        """Send waiting records without lingering, and wait until each is acknowledged or has failed.

        :raises TimedOut: that has not come by the deadline.
        """
        while self._waiting or self._producer.held:
            sent = self._producer.flush()
            timer = self._loop.at(
                deadline, sent.reject, TimedOut(f"{counted(self.left, 'record')} not acknowledged yet")
            )
            try:
                await sent
                if self._waiting:
                    await self.room_by(deadline)
            finally:
                timer.cancel()

    def _take(self, _room: object = None) -> None:
        while self._waiting:
            first = self._waiting[0]
            try:
                self._producer.accept(first)
            except BufferFull as full:
                self._producer.room(full.size).then(self._take)
                return
            except ClientError as refused:
                self._producer.spoil(refused)
                first.refused(refused)
            self._waiting.popleft()
        gates, self._gates = self._gates, []
        for gate in gates:
            gate.resolve(None)

    def withdraw(self, topic: str, target: Target) -> None:
        """Do not publish the target's records, as far as they were not sent yet."""
        if self._forget(target) is None:
            self._producer.withdraw(topic, target)

    def give_up(self, promise: Any, seconds: float) -> None:
        """The caller's time is over: reject its promise, and say what is certainly not stored, and what may be."""
        waiting = self._forget(promise)
        if waiting is not None:
            full = BufferFull(f"{waiting.size} bytes had no room within {seconds:g} s", size=waiting.size)
            self._producer.spoil(full)
            waiting.refused(full)
        else:
            self._producer.give_up(promise, seconds)

    def _forget(self, target: Target) -> PublishCall | None:
        """Take a publish out of those that wait for room; None if it does not."""
        found = next((each for each in self._waiting if each.target is target), None)
        if found is not None:
            self._waiting.remove(found)
        return found
