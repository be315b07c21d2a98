"""Encryption and authentication of datagrams, so that only members can create and read them.

The format, with big-endian numbers::

    "NBS\\x01" key:4 bytes nonce:12 bytes AES-256-GCM(sender:u64 began:u64 count:u64 datagram) tag:16 bytes

`key` identifies the key. Like the version, it is authenticated but not encrypted. `began` is the start time of the
sender's process, and `count` the sequence number of the datagram. A receiver uses both to detect replays.
"""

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
"""The size of the replay window: how many sequence numbers a datagram may be behind its sender's newest one."""
SILENCE = 30.0
"""Seconds without datagrams after which a sender may report an earlier start time.

Otherwise a node whose clock was set back would be ignored for a long time.
"""
MAX_SENDERS = 1024
"""The maximum number of replay windows. Only members can create one."""

_HEAD = struct.Struct(">QQQ")


@dataclass(slots=True)
class ReplayWindow:
    """The record of datagrams received from one sender."""

    began: int
    highest: int
    seen: int
    """Bit k is set if sequence number `highest - k` was received."""
    at: float
    """The time at which the last datagram was accepted."""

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
        :param began: higher than at any earlier start; for example, the wall clock in ms.
        :param rng: a SystemRandom. A repeated nonce would compromise the key.
        """
        self._sender = int.from_bytes(blake2b(sender.encode(), digest_size=8).digest())
        self._began = began
        self._count = 0
        self._rng = rng
        self._senders: OrderedDict[int, ReplayWindow] = OrderedDict()
        self.use(keys)

    def use(self, keys: Sequence[bytes]) -> None:
        """Seal with the first of these keys from now on, and open what was sealed with any of them."""
        self._ciphers = {MAGIC + sha256(key).digest()[:4]: AESGCM(key) for key in keys}
        self._head, self._cipher = next(iter(self._ciphers.items()))

    def close(self, data: bytes) -> bytes:
        """Encrypt and authenticate a datagram."""
        self._count += 1
        nonce = self._rng.randbytes(NONCE)
        plaintext = _HEAD.pack(self._sender, self._began, self._count) + data
        return self._head + nonce + self._cipher.encrypt(nonce, plaintext, self._head)

    def open(self, data: bytes, now: float) -> bytes | None:
        """Decrypt a datagram. Return None if it is not authentic or is a replay. Never raises."""
        head = data[: len(MAGIC) + 4]
        cipher = self._ciphers.get(head)
        if cipher is None:
            return None
        try:
            plaintext = cipher.decrypt(data[len(head) : len(head) + NONCE], data[len(head) + NONCE :], head)
            sender, began, count = _HEAD.unpack_from(plaintext)
        except InvalidTag, ValueError, struct.error:
            return None
        return plaintext[_HEAD.size :] if self._is_new(sender, began, count, now) else None

    def _is_new(self, sender: int, began: int, count: int, now: float) -> bool:
        window = self._senders.get(sender)
        if window is None or began > window.began or (began < window.began and now - window.at > SILENCE):
            window = self._senders[sender] = ReplayWindow(began, count, 0, now)
        if began < window.began or not window.take(count):
            return False
        window.at = now
        self._senders.move_to_end(sender)
        if len(self._senders) > MAX_SENDERS:
            self._senders.popitem(last=False)
        return True
