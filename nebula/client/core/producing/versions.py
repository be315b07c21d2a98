"""The version of a key, on which an append can depend."""

from typing import NamedTuple

from nebula.client.core.field_texts import fields_in_help


@fields_in_help
class Version(NamedTuple):
    """What a reader knew of a key: that a partition had no record of it at or after `offset`.

    Pass it to `publish` as `if_version`. The record then goes to this partition.
    """

    topic_id: bytes
    """The topic's ID, in 16 bytes. A topic that is deleted and created again has another."""
    partition: int
    """The partition that holds the key's records."""
    offset: int
    """The first offset that the reader had not read."""
    positions: tuple[int, ...] = ()
    """If the reader did not have the key, its position in each partition, because others may write it elsewhere."""
