"""The format of datagrams; what they mean is in `cluster.py`.

Numbers are big-endian, and `text` is a length byte and UTF-8::

    "NBG" version:u8 kind:u8 cluster:text sender:text echo:u64 cookie:u64 nonce:u64 target:text proved:u8
    count:u8 count × (name:text incarnation:text host:text port:u16 version:text meta:text status:u8 number:u64 by:text)
    padding

`echo` is the cookie that the sender last received from this address (0: none), `cookie` the one it wants echoed.
`proved` in a response states whether the request's echo was correct. The padding after the claims is ignored.
"""

import struct
from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache

from nebula.gossip.member import (
    MAX_HOST,
    MAX_META,
    MAX_NAME,
    MAX_NUMBER,
    MAX_VERSION,
    STATUSES,
    Claim,
    Member,
    check_member,
    check_text,
    decode_meta,
    encode_meta,
)
from nebula.model import DecodeError, NodeName

MAGIC = b"NBG\x01"
MAX_DATAGRAM = 1390
"""The maximum size of a datagram.
Sealed, it stays below any usual MTU, because losing one fragment loses the whole datagram."""
LARGEST = 1400
"""The maximum size of a received datagram. The first release sends datagrams of up to this size."""
MAX_CLAIMS = 255
"""The count byte allows this many; the size of a datagram allows some 60."""
PADDED_PING_BYTES = 192
"""Pings are padded to this size.
A response without claims is shorter, so answering an unverified sender cannot amplify traffic."""

CACHE_SIZE = 256
"""The number of encoded claims and datagrams to cache. In a stable cluster, members keep sending the same ones."""

_NUMBERS = struct.Struct(">QQQ")
_PORT = struct.Struct(">H")
_STATUS_AND_NUMBER = struct.Struct(">BQ")


class DatagramKind(IntEnum):
    PING = 1
    ACK = 2
    PING_REQ = 3
    """A request to ping `target` on the sender's behalf. The response is an ACK or a NACK with the sender's nonce."""
    NACK = 4
    """The target did not respond to the relayed ping. Receiving this shows that the requester's own network works."""
    PULL = 5
    """A request for the full membership table. The response is one or more STATE datagrams."""
    STATE = 6
    GOSSIP = 7


@dataclass(frozen=True, slots=True, kw_only=True)
class Datagram:
    kind: DatagramKind
    cluster: str
    sender: NodeName
    echo: int = 0
    cookie: int = 0
    nonce: int = 0
    target: NodeName = ""
    proved: bool = False
    claims: tuple[Claim, ...] = ()


def encode(message: Datagram) -> bytes:
    encoded = [encode_claim(claim) for claim in message.claims]
    return b"".join(
        (
            MAGIC,
            bytes((message.kind,)),
            _text(message.cluster),
            _text(message.sender),
            _NUMBERS.pack(message.echo, message.cookie, message.nonce),
            _text(message.target),
            bytes((message.proved, len(encoded))),
            *encoded,
        )
    )


@lru_cache(CACHE_SIZE)
def encode_claim(claim: Claim) -> bytes:
    member = claim.member
    meta = encode_meta(member.meta)
    return b"".join(
        (
            _text(member.name),
            _text(member.incarnation_id),
            _text(member.host),
            _PORT.pack(member.port),
            _text(member.version),
            bytes((len(meta),)),
            meta,
            _STATUS_AND_NUMBER.pack(STATUSES.index(claim.status), claim.number),
            _text(claim.by),
        )
    )


def decode(data: bytes) -> Datagram:
    """Decode a datagram, which is untrusted input.

    :raises DecodeError: it is not valid. Nothing else is raised, and the work is bounded by the datagram's size.
    """
    if len(data) > LARGEST or not data.startswith(MAGIC):
        raise DecodeError("gossip: not a datagram of this version")
    try:
        return _Reader(data).message()
    except (ValueError, IndexError, struct.error) as error:
        raise DecodeError(f"gossip: {error}") from error


def _text(text: str) -> bytes:
    encoded = text.encode()
    return bytes((len(encoded),)) + encoded


class _Reader:
    """Reads the fields of a datagram. Reading past the end raises ValueError, IndexError or struct.error."""

    def __init__(self, data: bytes, position: int = len(MAGIC)) -> None:
        self._data = data
        self._position = position

    def message(self) -> Datagram:
        kind = DatagramKind(self._byte())
        cluster, sender = self._text("cluster", MAX_NAME), self._text("sender", MAX_NAME, may_be_empty=False)
        echo, cookie, nonce = self._unpack(_NUMBERS)
        target = self._text("target", MAX_NAME)
        proved = bool(self._byte())
        claims = _claims(self._data[self._position :])
        return Datagram(
            kind=kind,
            cluster=cluster,
            sender=sender,
            echo=echo,
            cookie=cookie,
            nonce=nonce,
            target=target,
            proved=proved,
            claims=claims,
        )

    def claims(self) -> tuple[Claim, ...]:
        return tuple(self._claim() for _ in range(self._byte()))

    def _claim(self) -> Claim:
        name, incarnation = self._text("name", MAX_NAME, may_be_empty=False), self._text("incarnation", MAX_NAME)
        host = self._text("host", MAX_HOST)
        (port,) = self._unpack(_PORT)
        version = self._text("version", MAX_VERSION)
        meta = decode_meta(self._bytes(MAX_META))
        status, number = self._unpack(_STATUS_AND_NUMBER)
        member = Member(name, incarnation, host, port, version, meta)
        check_member(member)
        if number > MAX_NUMBER:
            raise ValueError(f"number {number}")
        return Claim(member, STATUSES[status], number, self._text("by", MAX_NAME))

    def _byte(self) -> int:
        self._position += 1
        return self._data[self._position - 1]

    def _bytes(self, max_bytes: int) -> bytes:
        size = self._byte()
        if size > min(max_bytes, len(self._data) - self._position):
            raise ValueError(f"a field of {size} bytes")
        self._position += size
        return self._data[self._position - size : self._position]

    def _text(self, what: str, max_bytes: int, may_be_empty: bool = True) -> str:
        text = self._bytes(max_bytes).decode()
        check_text(what, text, max_bytes, may_be_empty)
        return text

    def _unpack(self, layout: struct.Struct) -> tuple[int, ...]:
        self._position += layout.size
        return layout.unpack_from(self._data, self._position - layout.size)


@lru_cache(CACHE_SIZE)
def _claims(data: bytes) -> tuple[Claim, ...]:
    """Parse the end of a datagram: the claims, followed by padding."""
    return _Reader(data, 0).claims()
