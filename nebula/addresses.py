"""Parsing and formatting of node addresses, and the normal form of client addresses in ACLs and quotas.

An IPv6 address has brackets only before a port, as in `[::1]:7001`.
"""

from functools import lru_cache
from ipaddress import IPv6Address, ip_address

PARSE_CACHE_SIZE = 1024
"""The number of parsed addresses to cache. Datagrams and connections keep using the same few."""


def text_of(address: tuple[str, int]) -> str:
    """Format an address as host:port."""
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def bare_host(text: str) -> str:
    """The host part of an address, without IPv6 brackets; empty if it is not a valid host."""
    host = text[1:-1] if text.startswith("[") and text.endswith("]") else text
    if not host.isprintable() or set(host) & set(" /;,[]") or (":" in host and host == text):
        return ""
    return host


def address_hint(text: str) -> str:
    """A hint to append to the error for `text`, which is not a valid host:port. Empty if the mistake is unclear."""
    if "://" in text:
        return f"; omit {text[: text.index('://') + 3]}"
    if any(mark in text.strip() for mark in "; "):
        return "; separate several addresses with commas"
    return "; an IPv6 address needs brackets, as in [::1]:7001" if text.count(":") > 1 and "[" not in text else ""


@lru_cache(PARSE_CACHE_SIZE)
def is_address(text: str) -> bool:
    """Whether `text` is an IP address and not a host name."""
    try:
        return bool(ip_address(text))
    except ValueError:
        return False


@lru_cache(PARSE_CACHE_SIZE)
def is_loopback(host: str) -> bool:
    """Whether `host` is reachable only from this machine."""
    return host == "localhost" or (is_address(host) and ip_address(plain_address(host)).is_loopback)


@lru_cache(PARSE_CACHE_SIZE)
def plain_address(text: str) -> str:
    """Normalize an IP address. A dual-stack listener reports IPv4 addresses as `::ffff:192.0.2.1`.

    :raises ValueError: `text` is not an IP address.
    """
    address = ip_address(text)
    mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return str(mapped or address)


def plain_if_address(text: str) -> str:
    """Like `plain_address`, but return other text unchanged: `*`, a host name, or a Unix socket's empty address."""
    try:
        return plain_address(text)
    except ValueError:
        return text
