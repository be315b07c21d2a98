"""The calls between nodes that tiered storage makes."""

from collections.abc import Sequence

from nebula.broker.calls.declaration import READ_ONLY, ReceiverChecks, peer_call
from nebula.broker.calls.json_types import CheckedOffset
from nebula.model import GroupID


@peer_call("local_goals", ReceiverChecks("each row's offset, which only rises"))
def announce_local_goals(rows: Sequence[tuple[GroupID, CheckedOffset]], /) -> None:
    """Tell followers up to which offset the store has the records, so that they may delete their copies."""


@peer_call("tier_marker", READ_ONLY)
def check_tier_store(store_id: str, url: str, needs_records: bool, /) -> str:
    """Why the receiver does not accept the store with this ID object; empty if it does."""
