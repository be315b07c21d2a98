"""The values of a history's records. Each consists of its writer's name, its number, and padding."""

from nebula.testing.history.evidence import KnownRecord


def encode(writer: str, number: int, size: int) -> bytes:
    """A record's value, of at least `size` bytes."""
    return f"{writer} {number} ".encode().ljust(size, b".")


def decode(offset: int, key: bytes | None, value: bytes) -> KnownRecord:
    """The record that a value belongs to. Its number is -1 if no writer made the value."""
    writer, _, rest = value.partition(b" ")
    number = rest.partition(b" ")[0]
    return KnownRecord(offset, writer.decode(errors="replace"), int(number) if number.isdigit() else -1, key)
