"""NextJobs, a request of Nebula's own: a worker accepts its finished jobs, and acquires the next ones.

It continues the share session of its connection, with the partitions and options of the ShareFetch whose response had
the tag `next_jobs`. It does not advance the session's epoch, and ApiVersions does not list it. The layout is fixed::

    request    API key int16, version int16, correlation ID int32, a null client ID, must_store int8, max_jobs uint16,
               and for each range of accepted jobs: topic ID, partition int32, first and last offset int64
    response   correlation ID int32, and for each partition with jobs: topic ID, partition int32,
               first offset, end offset and `earlier_end` int64, the size of the batches uint32, and the batches

Rules:

1. A response has only jobs that this leader has never delivered.
2. A response with jobs says that the leader has applied the acknowledgements in memory. With `must_store`, it has also
   stored them, and those of all NextJobs requests since the last one with `must_store`.
3. A response without jobs is the only refusal, and confirms nothing. The worker then sends all its unconfirmed
   acknowledgements with ShareFetch or ShareAcknowledge, which report any error. Accepting a job twice is harmless.
"""

import struct
from collections.abc import Iterable
from itertools import starmap

from nebula.model import Buffer, DecodeError, Offset

NEXT_JOBS = 10_000
"""The API key, far above Kafka's."""
PREFIX = struct.pack(">hh", NEXT_JOBS, 0)
"""The first bytes of a request: its API key and version."""
MAX_RANGES = 1000
"""The maximum number of accepted ranges in a request. They take a leader a few milliseconds."""
AcceptedRange = tuple[bytes, int, Offset, Offset]
"""Topic ID, partition, and first and last offset."""
PartitionJobs = tuple[tuple[bytes, int], Offset, Offset, Offset, Buffer]
"""Topic ID and partition, first offset, end offset, `earlier_end` as in ShareFetch, and the batches."""
_REQUEST, _FRAMED_REQUEST = struct.Struct(">4sihBH"), struct.Struct(">i4sihBH")
_RANGE, _RESPONSE, _JOBS = struct.Struct(">16siqq"), struct.Struct(">ii"), struct.Struct(">16siqqqI")
_REQUEST_SIZES = range(_REQUEST.size, _REQUEST.size + MAX_RANGES * _RANGE.size + 1, _RANGE.size)
_MAX_JOBS = 0xFFFF


def encode_request(correlation_id: int, must_store: bool, max_jobs: int, accepted: Iterable[AcceptedRange]) -> bytes:
    """Encode the complete frame of a request."""
    ranges = b"".join(starmap(_RANGE.pack, accepted))
    return _FRAMED_REQUEST.pack(_REQUEST.size + len(ranges), PREFIX, correlation_id, -1, must_store, max_jobs) + ranges


def decode_request(frame: memoryview) -> tuple[int, bool, int, Iterable[AcceptedRange]]:
    """The arguments of `encode_request`, from a frame without its length. :raises DecodeError: it is malformed."""
    if len(frame) not in _REQUEST_SIZES:
        raise DecodeError(f"a NextJobs request cannot have {len(frame)} bytes")
    prefix, correlation_id, client_id_size, must_store, max_jobs = _REQUEST.unpack_from(frame)
    if prefix != PREFIX or client_id_size != -1 or must_store > 1 or not max_jobs:
        raise DecodeError("a NextJobs request has an invalid header")
    return correlation_id, must_store == 1, max_jobs, _RANGE.iter_unpack(frame[_REQUEST.size :])


def encode_response(correlation_id: int, partitions: Iterable[PartitionJobs]) -> bytes:
    """Encode the complete frame of a response."""
    chunks: list[Buffer] = []
    for (topic_id, partition), first, end, earlier_end, batches in partitions:
        chunks += _JOBS.pack(topic_id, partition, first, end, earlier_end, len(batches)), batches
    body = b"".join(chunks)
    return _RESPONSE.pack(4 + len(body), correlation_id) + body


def decode_response(frame: memoryview) -> list[PartitionJobs]:
    """The jobs in a frame without its length. :raises DecodeError: it is malformed."""
    found: list[PartitionJobs] = []
    at, size = 4, len(frame)
    while (start := at + _JOBS.size) <= size:
        topic_id, partition, first, end, earlier_end, nbytes = _JOBS.unpack_from(frame, at)
        if not 0 <= first < end <= first + _MAX_JOBS:
            raise DecodeError(f"a NextJobs response has the invalid offsets {first} to {end}")
        at = start + nbytes
        found.append(((topic_id, partition), first, end, earlier_end, frame[start:at]))
    if at != size:
        raise DecodeError("a NextJobs response is truncated")
    return found
