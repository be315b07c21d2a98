"""Passes a dead letter through the `publish` of a subclass, which may observe it and change its topic and headers.

That method may also encode keys and values, or add a prefix to every topic. A letter's key and value are encoded
already, so `BaseClient.publish` recognizes the letter by one of its headers, and stores the original ones. A prefix
that the letter's topic has already is not added again.
"""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any

PublishRecord = Callable[..., Awaitable[Any]]
"""Takes the topic, timeout, key, value, partition, headers and timestamp, and bypasses a subclass."""
PASSING: dict[int, PassingLetter] = {}
"""The letters that are in a subclass's `publish`, by the identity of the value of their header `dead.error`."""


class PassingLetter:
    """One attempt to publish a dead letter."""

    def __init__(self, letter: dict[str, Any], publish_record: PublishRecord) -> None:
        self._letter, self._publish_record = letter, publish_record
        self._is_stored = False
        self._error: Exception | None = None

    async def pass_through(self, publish: Callable[..., Any], blocks: bool) -> None:
        """Store the letter, even if `publish` refuses bytes or drops it, and raise a refusal that `publish` hides."""
        identity = id(dict(self._letter["headers"])["dead.error"])
        PASSING[identity] = self
        try:
            with suppress(Exception):
                published = publish(**self._letter)
                if not blocks:
                    await published
        finally:
            PASSING.pop(identity, None)
        if self._error is not None:
            raise self._error
        if not self._is_stored:
            await self.store(self._letter["topic"], self._letter["headers"], None, None, None)

    async def store(
        self, topic: str, headers: Any, partition: int | None, timestamp_ms: Any, timeout: float | None
    ) -> Any:
        """Publish the letter's own key and value."""
        original, key, value = (self._letter[name] for name in ("topic", "key", "value"))
        if topic.endswith(original) and original.startswith(topic.removesuffix(original)):
            topic = original
        try:
            result = await self._publish_record(topic, timeout, key, value, partition, headers, timestamp_ms)
        except Exception as error:
            self._error = error
            raise
        self._is_stored = True
        return result


def take_letter(headers: Any) -> PassingLetter | None:
    """The passing letter that has these headers. A later record with them is a copy that the subclass makes."""
    pairs = headers.items() if isinstance(headers, Mapping) else headers if isinstance(headers, list | tuple) else ()
    with suppress(TypeError, ValueError):  # `publish` reports invalid headers
        return next(filter(None, (PASSING.pop(id(value), None) for _name, value in pairs)), None)
    return None
