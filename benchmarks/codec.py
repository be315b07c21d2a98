"""What the codec costs per message, beside kio and kafka-python where they are installed:
the best of several rounds, in µs.

    python benchmarks/codec.py [--rounds 7]

Pure computation on one core; no node is started. "as chunks" means that record bytes are among the pieces, not copied.
"""

import argparse
import io
import os
import timeit
from collections.abc import Callable
from functools import partial
from typing import Any

from nebula import wire
from nebula.records.record import build_batch

BATCH = bytes(build_batch([(None, os.urandom(1000), (), 0) for _ in range(97)]))
SMALL = bytes(build_batch([(None, os.urandom(130), (), 0)]))
ID = os.urandom(16)


def produce(version: int, partitions: int, records: bytes) -> memoryview:
    """A request's frame."""
    rows = [{"index": index, "records": records} for index in range(partitions)]
    body = {"acks": -1, "timeout_ms": 1, "topic_data": [{"name": "topic", "topic_id": ID, "partition_data": rows}]}
    return memoryview(bytearray(b"".join(wire.encode_request(0, version, 1, "bench", body))))[4:]


def fetched(partitions: int, records: bytes) -> dict[str, Any]:
    """An answer's body."""
    rows = [
        {
            "partition_index": index,
            "error_code": 0,
            "high_watermark": 9,
            "last_stable_offset": 9,
            "log_start_offset": 0,
            "aborted_transactions": None,
            "preferred_read_replica": -1,
            "records": [records],
        }
        for index in range(partitions)
    ]
    return {
        "throttle_time_ms": 0,
        "error_code": 0,
        "session_id": 0,
        "responses": [{"topic": "topic", "topic_id": ID, "partitions": rows}],
    }


def metadata(topics: int, partitions: int) -> dict[str, Any]:
    """An answer's body."""
    brokers = [{"node_id": n, "host": "127.0.0.1", "port": 7000 + n, "rack": None} for n in (1, 2, 3)]
    parts = [
        {
            "error_code": 0,
            "partition_index": n,
            "leader_id": 1,
            "leader_epoch": 5,
            "replica_nodes": [1, 2, 3],
            "isr_nodes": [1, 2, 3],
            "offline_replicas": [],
        }
        for n in range(partitions)
    ]
    rows = [
        {
            "error_code": 0,
            "name": f"topic-{n}",
            "topic_id": ID,
            "is_internal": False,
            "partitions": parts,
            "topic_authorized_operations": -(2**31),
        }
        for n in range(topics)
    ]
    return {"throttle_time_ms": 0, "brokers": brokers, "cluster_id": "c", "controller_id": 1, "topics": rows}


def kafka_python(direction: str, api_key: int) -> Any:
    """Its class of a message. :raises ImportError: it is not installed."""
    from kafka.protocol.consumer import FetchRequest, FetchResponse
    from kafka.protocol.metadata import MetadataRequest, MetadataResponse
    from kafka.protocol.producer import ProduceRequest, ProduceResponse

    kinds = (FetchRequest, FetchResponse, MetadataRequest, MetadataResponse, ProduceRequest, ProduceResponse)
    return next(kind for kind in kinds if (kind.type, kind.API_KEY) == (direction, api_key))


def theirs(direction: str, api_key: int, version: int, raw: bytes) -> dict[str, Callable[[], Any]]:
    """The same work by the two others: decoding a request, encoding a response."""
    calls: dict[str, Callable[[], Any]] = {}
    try:
        import kio.index
        from kio.serial import entity_reader, entity_writer

        load = kio.index.load_request_schema if direction == "request" else kio.index.load_response_schema
        schema = load(api_key, version)
        read, write = entity_reader(schema), entity_writer(schema)
        entity = read(raw, 0)[0]
        calls["kio"] = (lambda: read(raw, 0)) if direction == "request" else (lambda: write(io.BytesIO(), entity))
    except ImportError:
        pass
    try:
        kind = kafka_python(direction, api_key)
        message = kind.decode(raw, version=version)
        message._header = None
        decode = direction == "request"
        calls["kafka-python"] = (
            (lambda: kind.decode(raw, version=version)) if decode else (lambda: message.encode(version=version))
        )
    except ImportError:
        pass
    return calls


def best(call: Callable[[], Any], rounds: int) -> float:
    """Microseconds of one call."""
    timer = timeit.Timer(call)
    number, _ = timer.autorange()
    return min(timer.repeat(rounds, max(1, number // 4))) / max(1, number // 4) * 1e6


def lines() -> list[tuple[str, Callable[[], Any], str, int, int, bytes]]:
    """(name, our call, direction, API key, version, the message's bytes without header)"""
    rows: list[tuple[str, Callable[[], Any], str, int, int, bytes]] = []
    for version, partitions, records, what in (
        (7, 1, BATCH, "100 kB"),
        (9, 1, BATCH, "100 kB"),
        (11, 1, BATCH, "100 kB"),
        (13, 1, BATCH, "100 kB"),
        (9, 50, SMALL, "50 x 200 B"),
        (13, 50, SMALL, "50 x 200 B"),
    ):
        frame = produce(version, partitions, records)
        body = bytes(frame)[8 + 2 + 5 + (version >= 9) :]
        rows.append(
            (f"decode Produce v{version}, {what}", partial(wire.decode_request, frame), "request", 0, version, body)
        )
    for api, version, answer, what in (
        (1, 12, fetched(1, BATCH), "100 kB"),
        (1, 13, fetched(1, BATCH), "100 kB"),
        (1, 18, fetched(1, BATCH), "100 kB"),
        (1, 12, fetched(50, SMALL), "50 x 200 B"),
        (1, 18, fetched(50, SMALL), "50 x 200 B"),
        (3, 12, metadata(100, 10), "100 topics x 10"),
    ):
        raw = b"".join(wire.encode_response(api, version, 1, answer))[4 + 4 + 1 :]
        name = f"encode {'Fetch' if api == 1 else 'Metadata'} v{version}, {what}"
        rows.append((name, partial(wire.encode_response, api, version, 1, answer), "response", api, version, raw))
    return rows


def main() -> None:
    """Print one line for each."""
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--rounds", type=int, default=7)
    rounds = options.parse_args().rounds
    for name, call, direction, api_key, version, raw in lines():
        others = theirs(direction, api_key, version, raw) if direction else {}
        figures = {"nebula": call, **others}
        print(f"{name:40s}", "  ".join(f"{who} {best(f, rounds):9.1f}" for who, f in figures.items()), flush=True)


if __name__ == "__main__":
    main()
