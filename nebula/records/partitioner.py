"""Maps keys to partitions, in the same way as Java's default partitioner."""

import struct

from nebula import native

SEED = 0x9747B28C
"""The seed of Java's org.apache.kafka.common.utils.Utils.murmur2."""
MULTIPLIER = 0x5BD1E995
MASK = 0xFFFFFFFF


def murmur2_in_python(data: bytes, seed: int) -> int:
    """MurmurHash2 with 32 bits, for platforms without the C extension."""
    aligned_length = len(data) // 4 * 4
    state = seed ^ len(data)
    for (word,) in struct.iter_unpack("<I", data[:aligned_length]):
        mixed = word * MULTIPLIER & MASK
        state = (state * MULTIPLIER ^ (mixed ^ mixed >> 24) * MULTIPLIER) & MASK
    if aligned_length < len(data):
        state = (state ^ int.from_bytes(data[aligned_length:], "little")) * MULTIPLIER & MASK
    state = (state ^ state >> 13) * MULTIPLIER & MASK
    return state ^ state >> 15


murmur2 = native.murmur2 or murmur2_in_python


def partition_of(key: bytes, count: int) -> int:
    """The partition of a key among `count` partitions: its murmur2 hash, without the sign bit, modulo `count`."""
    return (murmur2(key, SEED) & 0x7FFFFFFF) % count


def partitions_of(keys: list[bytes], count: int) -> list[int]:
    """`partition_of` for many keys, without a call for each."""
    return [(murmur2(key, SEED) & 0x7FFFFFFF) % count for key in keys]
