"""Run as a process of its own by `test_memory`: frames made to cost memory, decoded under a limit of address space."""

import random
import resource
import struct
from collections.abc import Iterator

from nebula import wire
from nebula.model import DecodeError
from tests.wire.bodies import random_body, served

FRAME = 1 << 20
ALLOWED = 80 << 20
"""Bytes of address space beyond what the loaded program has:
objects for MAX_ELEMENTS rows, and nothing near the frame's length times the size of an object."""


def frames(rng: random.Random) -> Iterator[tuple[str, bytearray]]:
    """One megabyte each, of every API and version: filled with one byte, which makes counts of all
    sizes, or damaged."""
    for direction, api_key, version in served():
        if direction != "request":
            continue
        head = struct.pack(">hhih", api_key, version, 1, -1)
        for fill in (0, 1, 2, 3, 0x7F, 0x80, 0xFF):
            yield f"{api_key} v{version} of {fill}", bytearray(head + bytes([fill]) * FRAME)
        for count in (2**31 - 1, 100_000, 1_000_000):
            for empty in (b"\0", b"\1"):
                body = struct.pack(">i", count) * 4 + empty * FRAME
                yield f"{api_key} v{version}, {count} rows", bytearray(head + body)
        good = b"".join(wire.encode_request(api_key, version, 1, "c", random_body(rng, ("request", api_key, version))))
        for _ in range(20):
            bad = bytearray(good[4:])
            for _ in range(rng.randrange(1, 6)):
                bad[rng.randrange(len(bad))] = rng.choice((0, 1, 0x7F, 0x80, 0xFF, rng.randrange(256)))
            yield f"{api_key} v{version} damaged", bad + bytes(rng.choice((0, FRAME)))


def main() -> None:
    """Prints how many were decoded; any other error than DecodeError ends in a traceback."""
    for direction, api_key, version in served():  # compiled before the limit: that is the program's own size
        wire._codec(direction, api_key, version)
    with open("/proc/self/statm") as statm:
        size = int(statm.read().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (size + ALLOWED, size + ALLOWED))
    done = refused = 0
    for name, frame in frames(random.Random(11)):
        try:
            wire.decode_request(memoryview(frame))
        except DecodeError:
            refused += 1
        except BaseException:
            print(name)
            raise
        done += 1
    print(done, refused)


if __name__ == "__main__":
    main()
