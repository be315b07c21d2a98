"""Inputs: what a parser is, and how inputs are made from valid ones.
Mutations of them get further into a parser than random bytes do."""

from __future__ import annotations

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
    """One function that reads what strangers send."""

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
    """One of the inputs, with a short piece repeated until it is as long as a stranger's frame may be."""
    data = rng.choice(seeds)
    at = rng.randrange(len(data))
    piece = data[at : at + rng.choice((1, 2, 3, 7, 20, 60))]
    return data[:at] + piece * (LONG // len(piece)) + data[at:]


def mutated(rng: random.Random, seeds: list[bytes]) -> bytes:
    """One of the inputs, changed in a few places."""
    data = bytearray(rng.choice(seeds))
    for _ in range(rng.choice((1, 1, 2, 4, 16))):
        at = rng.randrange(len(data) + 1)
        match rng.randrange(6):
            case 0 if data:
                data[at % len(data)] ^= 1 << rng.randrange(8)
            case 1:
                data[at : at + 8] = rng.choice(EXTREMES)
            case 2:
                data[at:at] = rng.choice(EXTREMES)
            case 3:
                del data[at : at + rng.randrange(1, 20)]
            case 4:
                other = rng.choice(seeds)
                data[at:] = other[rng.randrange(len(other)) :]
            case _:
                data[at:at] = data[rng.randrange(len(data) + 1) :][: rng.randrange(64)]
    return bytes(data)
