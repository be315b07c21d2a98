"""Seal: datagrams that only members can make and read.

The format, with big-endian numbers::

    "NBS\\x01" key:4 bytes nonce:12 bytes AES-256-GCM(sender:u64 began:u64 count:u64 datagram) tag:16 bytes

`key` says which key it was sealed with; together with the version it is authenticated, not encrypted. `began` is when
the sender's process started, and `count` the number of its datagram. With both a receiver notices what was
recorded and sent again.
"""

from __future__ import annotations

import struct
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import blake2b, sha256
from random import Random

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from nebula.model import NodeName

MAGIC = b"NBS\x01"
NONCE = 12
WINDOW = 64
"""How far a datagram may come behind a later one of the same sender."""
SILENCE = 30.0
"""Seconds after which a sender may have an earlier start than before.
Else a node whose clock was set back would be ignored for long."""
MAX_SENDERS = 1024
"""Senders remembered; only members can be among them."""

_HEAD = struct.Struct(">QQQ")


@dataclass(slots=True)
class HeardSender:
    """The record of datagrams received from one sender."""

    began: int
    highest: int
    seen: int
    """Bit k is set if number `highest - k` came."""
    at: float

    def take(self, count: int) -> bool:
        """Whether `count` arrives for the first time. A number that is too old to check counts as a replay."""
        ahead = count - self.highest
        if ahead > 0:
            self.seen = (self.seen << min(ahead, WINDOW) | 1) & (1 << WINDOW) - 1
            self.highest = count
            return True
        bit = 1 << min(-ahead, WINDOW)
        if -ahead >= WINDOW or self.seen & bit:
            return False
        self.seen |= bit
        return True


class Seal:
    """Encrypts and authenticates one node's datagrams, and detects replays."""

    def __init__(self, keys: Sequence[bytes], sender: NodeName, began: int, rng: Random) -> None:
        """
        :param keys: 32 bytes each. The first seals; all of them open.
        :param began: higher than at any earlier start; the wall clock in ms will do.
        :param rng: a SystemRandom. A nonce that came twice would give the key away.
        """
        self._sender = int.from_bytes(blake2b(sender.encode(), digest_size=8).digest())
        self._began = began
        self._count = 0
        self._rng = rng
        self._senders: OrderedDict[int, HeardSender] = OrderedDict()
        self.use(keys)

    def use(self, keys: Sequence[bytes]) -> None:
        """Seal with the first of these keys from now on, and open what was sealed with any of them."""
        self._ciphers = {MAGIC + sha256(key).digest()[:4]: AESGCM(key) for key in keys}
        self._head, self._cipher = next(iter(self._ciphers.items()))

    def close(self, data: bytes) -> bytes:
        """A datagram, sealed."""
        self._count += 1
        nonce = self._rng.randbytes(NONCE)
        inside = _HEAD.pack(self._sender, self._began, self._count) + data
        return self._head + nonce + self._cipher.encrypt(nonce, inside, self._head)

    def open(self, data: bytes, now: float) -> bytes | None:
        """The datagram inside; None if no member sealed it, or if it came before. Never raises."""
        head = data[: len(MAGIC) + 4]
        cipher = self._ciphers.get(head)
        if cipher is None:
            return None
        try:
            inside = cipher.decrypt(data[len(head) : len(head) + NONCE], data[len(head) + NONCE :], head)
            sender, began, count = _HEAD.unpack_from(inside)
        except (InvalidTag, ValueError, struct.error):
            return None
        return inside[_HEAD.size :] if self._is_new(sender, began, count, now) else None

    def _is_new(self, sender: int, began: int, count: int, now: float) -> bool:
        known = self._senders.get(sender)
        if known is None or began > known.began or (began < known.began and now - known.at > SILENCE):
            known = self._senders[sender] = HeardSender(began, count, 0, now)
        if began < known.began or not known.take(count):
            return False
        known.at = now
        self._senders.move_to_end(sender)
        if len(self._senders) > MAX_SENDERS:
            self._senders.popitem(last=False)
        return True
