"""The requests of `nebula mirror`, which are JSON objects."""

import json
from typing import NamedTuple

from nebula.broker.mirrors.comparison import checked_acceptance
from nebula.broker.mirrors.types import MirrorRefused

FLAGS = ("access", "users", "readopt", "records", "now", "again", "withdraw", "fenced")


class MirrorRequest(NamedTuple):
    """The arguments of a `nebula mirror` command. Each command uses some of them."""

    name: str
    accepted: list[str]
    """The obstacles that a promotion or a verification accepts."""
    topics: str
    groups: str
    job: str
    """Identifies the polls of one verification."""
    access: bool
    users: bool
    readopt: bool
    records: bool
    now: bool
    again: bool
    """Whether this request renews an earlier request for a promotion."""
    withdraw: bool
    """Whether this request withdraws a promotion, or removes a fence."""
    fenced: bool
    """Whether the promotion needs a fence on each of the source's topics."""


def parse_mirror_request(text: str) -> MirrorRequest:
    """Parse a request's JSON text. :raises MirrorRefused: the text is malformed."""
    try:
        fields = json.loads(text)
        name = str(fields["name"])
    except ValueError, KeyError, TypeError, RecursionError:
        raise MirrorRefused("The value of this operation must be a JSON object with the mirror's name.") from None
    return MirrorRequest(
        name,
        checked_acceptance(fields.get("accept", [])),
        topics=str(fields.get("topics", ".*")),
        groups=str(fields.get("groups", ".*")),
        job=str(fields.get("job")),
        **{flag: bool(fields.get(flag)) for flag in FLAGS},
    )
