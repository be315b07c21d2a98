"""Carries the records of `publish_later` to the I/O thread, many in one call.

An inbox is a submitted call. It is open while it is the last one, so its records keep their place among all other
calls. Callers take no lock, because a signal handler may publish too. A caller appends a record with one atomic
operation. If it then finds that the core has begun to empty the inbox, it submits that again.
"""

from os import getpid
from typing import Any

from nebula.client.core.client import Core
from nebula.client.core.producing.batches import Outgoing, OutgoingColumns
from nebula.client.futures import FutureOutcomes, FutureRecord
from nebula.client.iothread import IOThread
from nebula.platforms import fork_marker

FIELDS = len(OutgoingColumns._fields)
"""The number of list items per record."""
MIN_BULK_RECORDS = 4
"""The minimum number of a topic's records to pass to the producer in bulk. Fewer are cheaper one by one."""


class PublishInbox:
    """Records that the core has not seen yet."""

    def __init__(self, core: Core, thread: IOThread, outcomes: FutureOutcomes | None, free_bytes: int) -> None:
        """With `outcomes`, each record's handle is a `PublishFuture`. Without, it is the record's own target."""
        self._core, self.thread, self.outcomes = core, thread, outcomes
        self.calls, self.process = thread.calls, getpid()
        self.fork_marker = fork_marker(self.process)
        self.topics: dict[str, list[Any]] = {}
        """The fields of `OutgoingColumns`, record after record. Tuples would burden the garbage collector."""
        self.free_bytes = free_bytes
        """The buffer space that is left after these records."""
        self.is_taken = False
        """Whether the core has begun to empty the inbox."""
        self.is_accepted = False
        """Whether the core has finished emptying the inbox."""

    @property
    def is_open(self) -> bool:
        try:
            return self.calls[-1][0] is self
        except IndexError:
            return False

    def add(self, topic: str, row: Outgoing, handle: object) -> bool:
        """Append a record. False: the I/O thread has ended."""
        self.topics.setdefault(topic, []).extend((*row, handle))
        self.free_bytes -= row[1]
        return not self.is_taken or self.thread.submit(self.take)

    def take(self) -> None:
        """Give the records to the producer, in the I/O thread."""
        self.is_taken = True
        for topic, fields in self.topics.copy().items():
            if end := len(fields):
                taken = fields[:end]
                del fields[:end]
                self._publish(topic, taken)
        self.is_accepted = True

    __call__ = take

    def _publish(self, topic: str, fields: list[Any]) -> None:
        core, outcomes = self._core, self.outcomes
        accepted = 0
        if len(fields) >= MIN_BULK_RECORDS * FIELDS and not core.publisher:
            records = OutgoingColumns._make(fields[first::FIELDS] for first in range(FIELDS))
            accepted = core.producer.accept_columns(topic, records, outcomes)
        for at in range(accepted * FIELDS, len(fields), FIELDS):
            row, size, partition, handle = fields[at : at + FIELDS]
            target = handle if outcomes is None else FutureRecord(outcomes, handle)
            core.publisher.publish(topic, (row, size, partition), target)
