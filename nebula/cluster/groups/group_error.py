"""The exception with which groups of every kind refuse a request.

A group raises it to refuse immediately. If the request has waited, its `GroupReply` receives the error instead of a
result. Results carry no error codes; only the API handlers create those.
"""

from collections.abc import Callable

from nebula.model import NebulaError


class GroupError(NebulaError):
    """A request that the group refuses; `kafka_code` says why."""

    code = "NEB-1401"

    def __init__(self, kafka_code: int, text: str = "", *, member_id: str | None = None) -> None:
        """Without a `text`, the response has no message, and clients show their own for the code.

        :param member_id: the member ID of the JoinGroup response; None for that of the request.
        """
        super().__init__(text or f"rejected with Kafka error code {kafka_code}")
        self.text = text
        self.kafka_code = kafka_code
        self.member_id = member_id


type GroupReply[T] = Callable[[T | GroupError], None]
"""Gets the outcome of a request, now or later."""
OnSaved = Callable[[GroupError | None], None]
"""Called when records are committed, or with the reason why they are not."""


def answer_if_saved[T](reply: GroupReply[T], response: T, member_id: str | None = None) -> OnSaved:
    """Give `response` only if the records that it relies on are committed."""
    return lambda failed: reply(response if failed is None else GroupError(failed.kafka_code, member_id=member_id))
