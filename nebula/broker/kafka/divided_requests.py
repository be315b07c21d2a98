"""DividedRequest: finishes a produce request whose first batches the fast path has appended."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from nebula import wire
from nebula.broker.kafka.connection import Caller
from nebula.model import Buffer


class DividedRequest:
    """The other batches are handled as a request of their own, and the two responses become one."""

    def __init__(self, taken_batches: int) -> None:
        self._taken_batches = taken_batches
        self.first_response: Deferred[Buffer] = Deferred()
        """Gets the encoded response for the first batches, when they are committed or have failed."""

    def finish(self, request: wire.Request, caller: Caller, dispatch: Callable[[wire.Request, Caller], Any]) -> Any:
        """Call `dispatch` with the other batches. Return what it would have returned for the whole request."""
        topics, count = request.body["topic_data"], self._taken_batches
        while count >= len(topics[0]["partition_data"]):
            count -= len(topics.pop(0)["partition_data"])
        del topics[0]["partition_data"][:count]
        outcome = dispatch(request, caller)
        return Deferred.fromCoroutine(self._join(outcome, request.version)) if request.body["acks"] else outcome

    async def _join(self, outcome: Any, version: int) -> Any:
        """A response names each topic once, and its refused topics may come first."""
        response = await outcome if isinstance(outcome, Deferred) else outcome
        _serial, first = wire.decode_response(0, version, memoryview(await self.first_response)[4:])
        by_topic = {_identify_topic(row): row for row in first["responses"]}
        for row in response["responses"]:
            if (earlier := by_topic.setdefault(_identify_topic(row), row)) is not row:
                earlier["partition_responses"] += row["partition_responses"]
        return response | {"responses": list(by_topic.values())}


def _identify_topic(row: dict[str, Any]) -> str | bytes:
    name: str | bytes = row.get("name") or row["topic_id"]
    return name
