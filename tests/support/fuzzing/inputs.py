"""The definition of a parser, and mutations of valid inputs, which get further into a parser than random bytes."""

import random
import struct
from collections.abc import Callable
from typing import NamedTuple

from nebula.model import NebulaError

EXTREMES = [struct.pack(form, value) for form, value in (
    (">i", -1), (">i", 0), (">i", 1), (">i", 0x7FFFFFFF), (">i", -0x80000000), (">h", -1), (">h", 0x7FFF), (">q", -1),
    (">q", 1 << 62),
)] + [b"\xff" * 5, b"\xff" * 10, b"\x80" * 9 + b"\x01", b"\0" * 8]  # fmt: skip
"""Lengths, counts and varints at which parsers go wrong."""


LONG = 60_000
"""Bytes of a frame that is taken before a login."""


class Parser(NamedTuple):
    """A function that reads untrusted input."""

    parse: Callable[[bytes], object]
    seeds: list[bytes]
    """Valid inputs."""
    refusals: tuple[type[Exception], ...] = (NebulaError,)
    """How it refuses others."""
    slow_s: float = 0.25
    """Processor time for one input that counts as a fault. It should be five times that of the slowest valid input."""

    def attempt(self, data: bytes) -> None:
        """Parse an input. :raises Exception: the parser fails in a way that nobody expects."""
        try:
            self.parse(data)
        except self.refusals:
            pass


def stretched(rng: random.Random, seeds: list[bytes]) -> bytes:
    """Return a seed with a short piece repeated up to the maximum frame size of an unauthenticated client."""
    data = rng.choice(seeds)
    position = rng.randrange(len(data))
    piece = data[position : position + rng.choice((1, 2, 3, 7, 20, 60))]
    return data[:position] + piece * (LONG // len(piece)) + data[position:]


def mutated(rng: random.Random, seeds: list[bytes]) -> bytes:
    """One of the inputs, changed in a few places."""
    data = bytearray(rng.choice(seeds))
    for _ in range(rng.choice((1, 1, 2, 4, 16))):
        position = rng.randrange(len(data) + 1)
        match rng.randrange(6):
            case 0 if data:
                data[position % len(data)] ^= 1 << rng.randrange(8)
            case 1:
                data[position : position + 8] = rng.choice(EXTREMES)
            case 2:
                data[position:position] = rng.choice(EXTREMES)
            case 3:
                del data[position : position + rng.randrange(1, 20)]
            case 4:
                other = rng.choice(seeds)
                data[position:] = other[rng.randrange(len(other)) :]
            case _:
                data[position:position] = data[rng.randrange(len(data) + 1) :][: rng.randrange(64)]
    return bytes(data)
