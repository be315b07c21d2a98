"""Clients that verify every response: it must be the connection's next one,
and its offset must belong to that request."""

import selectors
import socket
import time
from collections import Counter, deque
from collections.abc import Iterable, Mapping, Sequence
from itertools import count
from typing import Any, NamedTuple

from nebula import wire
from nebula.records.record import build_batch
from tests.support.apis import Api

Address = tuple[str, int]
PRODUCE = Api.Produce
VERSIONS = (7, 9, 12)
"""With lengths of fixed size, with compact ones, and the last with topics' names."""
SIZES = (20, 20, 20, 20_000)
"""Bytes of a record's value: most requests fit into one read, and some do not."""


class Publish(NamedTuple):
    """A produce request in flight."""

    serial: int
    """Its correlation id, which no other request of the test has."""
    values: dict[int, bytes]
    """What it publishes, by partition."""


class Ledger:
    """The acknowledgements that all connections got, and the violations."""

    def __init__(self, topic: str) -> None:
        self.topic = topic
        self.serials = count(1_000_000)
        self.acked: dict[tuple[int, int], bytes] = {}
        """(partition, offset) → value."""
        self.refused = Counter[int]()
        """Error codes of rows without a promise."""
        self.wrong = Counter[str]()

    def note(self, request: Publish, answer: Mapping[str, Any]) -> None:
        """One answer that came to where it was asked for."""
        rows = {row["index"]: row for topic in answer["responses"] for row in topic["partition_responses"]}
        if rows.keys() != request.values.keys():
            self.wrong["other partitions than those of the request"] += 1
            return
        for index, row in rows.items():
            if row["error_code"]:
                self.refused[row["error_code"]] += 1
            elif (index, row["base_offset"]) in self.acked:
                self.wrong["an offset that another publish has"] += 1
            else:
                self.acked[index, row["base_offset"]] = request.values[index]


class Connection:
    """One client with some publishes in flight.
    It is an idempotent producer, or an old one, and sends to one partition or to several."""

    def __init__(self, ledger: Ledger, address: Address, partitions: Sequence[int], depth: int, left: int) -> None:
        self._ledger = ledger
        self._depth = depth
        self._partitions = partitions
        self.left = left
        """Publishes that are still to be sent."""
        self.number = next(ledger.serials)
        self._version = VERSIONS[self.number % len(VERSIONS)]
        self._sequences = dict.fromkeys(partitions, 0) if self.number % 2 else {}
        self._row: deque[Publish] = deque()
        self._data = bytearray()
        self.socket = socket.create_connection(address, 5)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    @property
    def over(self) -> bool:
        return not (self.left or self._row)

    def send(self, maximum: int | None = None) -> None:
        """Send as many as may be in flight. :raises OSError: the connection has ended."""
        out = b""
        while self.left and len(self._row) < (self._depth if maximum is None else maximum):
            self.left -= 1
            out += self._request()
        if out:
            self.socket.sendall(out)

    def _request(self) -> bytes:
        serial = next(self._ledger.serials)
        chosen = self._partitions if serial % 3 == 0 else self._partitions[serial % len(self._partitions) :][:1]
        publish = Publish(serial, {index: b"%d" % serial * (SIZES[serial % len(SIZES)] // 7) for index in chosen})
        self._row.append(publish)
        rows = [{"index": index, "records": self._batch(index, value)} for index, value in publish.values.items()]
        data = [{"name": self._ledger.topic, "partition_data": rows}]
        body = {"transactional_id": None, "acks": -1, "timeout_ms": 10_000, "topic_data": data}
        return b"".join(map(bytes, wire.encode_request(PRODUCE, self._version, serial, "distrust", body)))

    def _batch(self, index: int, value: bytes) -> bytearray:
        records = [(None, value, (), int(time.time() * 1000))]
        if not self._sequences:
            return build_batch(records)
        sequence = self._sequences[index]
        self._sequences[index] += 1
        return build_batch(records, producer_id=self.number, producer_epoch=0, base_sequence=sequence)

    def receive(self) -> bool:
        """Verify the received responses. Return False if the connection has ended."""
        try:
            data = self.socket.recv(1 << 16)
        except OSError:
            return False
        self._data += data
        while len(self._data) >= 4 and len(self._data) >= 4 + (size := int.from_bytes(self._data[:4], "big")):
            frame, self._data = self._data[4 : 4 + size], self._data[4 + size :]
            self._answered(frame)
        return bool(data)

    def _answered(self, frame: bytearray) -> None:
        serial = int.from_bytes(frame[:4], "big")
        if not self._row:
            self._ledger.wrong["an answer to nothing"] += 1
        elif serial != self._row[0].serial:
            self._ledger.wrong["an answer to another request"] += 1
        else:
            self._ledger.note(self._row.popleft(), wire.decode_response(PRODUCE, self._version, memoryview(frame))[1])


def work_off(connections: Iterable[Connection], seconds: float = 60.0, until: float = float("inf")) -> int:
    """Let all connections publish until they have their answers, or `until` then.
    Returns how many connections were ended by a node.

    :raises AssertionError: answers did not come.
    """
    ended, end = 0, time.monotonic() + seconds
    with selectors.DefaultSelector() as waiting:
        for each in connections:
            if each.socket.fileno() >= 0:
                waiting.register(each.socket, selectors.EVENT_READ, each)
        for key in list(waiting.get_map().values()):
            key.data.send()
        while waiting.get_map() and time.monotonic() < until:
            if time.monotonic() > end:
                raise AssertionError(f"{len(waiting.get_map())} connections wait for answers after {seconds} s")
            for key, _ in waiting.select(0.1):
                connection: Connection = key.data
                try:
                    there = connection.receive()
                    if there:
                        connection.send()
                except OSError:
                    there = False
                if not there or connection.over:
                    ended += not there
                    waiting.unregister(connection.socket)
                    connection.socket.close()
    return ended
