"""Publishes as clients' connections hand them to a replica: in the run of the turn, or one by one."""

from __future__ import annotations

from twisted.internet.defer import Deferred

from nebula import wire
from nebula.broker.replicas.appends import OpenRun, Runs
from nebula.broker.replicas.replica import Replica
from nebula.cluster.admission import Admission
from nebula.kernel import take
from nebula.model import Offset
from nebula.records.batch import read_header, stamp

VERSION = 9
ANY = Admission({}, plain=True, max_bytes=1 << 20, before_ms=1 << 60, after_ms=1 << 60)
"""Takes records of any time."""


class _Waiter:
    """Waits for the run with one batch."""

    def __init__(self, offset: Offset, done: Deferred[Offset]) -> None:
        self._offset = offset
        self._done = done

    def committed(self) -> None:
        self._done.callback(self._offset)

    def lost(self, _run: OpenRun, error: Exception) -> None:
        self._done.errback(error)


def publish(replica: Replica, batch: bytearray, number: int) -> Deferred[Offset]:
    """Stamp and publish a batch; fires with its offset once it is committed. `number` decides its way: two of three go in a run.

    :raises NebulaError: it is refused.
    """
    if number % 3:
        rows = [{"index": 0, "records": bytes(batch)}]
        body = {"acks": -1, "timeout_ms": 9, "topic_data": [{"name": "p", "partition_data": rows}]}
        request = b"".join(map(bytes, wire.encode_request(0, VERSION, number, "simulated", body)))
        runs: Runs = {0: replica.appends.run} if replica.appends.run is not None else {}
        for _ in range(2):
            _at, answers, missing = take(request, 0, len(request), False, 1, {b"p": runs})
            if answers:
                frame, _, (run,), *_ = answers[0]
                body = wire.decode_response(0, VERSION, memoryview(frame)[4:])[1]
                offset: Offset = body["responses"][0]["partition_responses"][0]["base_offset"]
                done: Deferred[Offset] = Deferred()
                stamp(batch, offset, run.term)
                run.waiters.append(_Waiter(offset, done))  # type: ignore[attr-defined]
                return done
            replica.admission = ANY
            if missing is None or not replica.appends.open_run(runs, 0, 0):
                break
    return replica.append(batch, read_header(batch))
