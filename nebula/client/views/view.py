"""The mapping that `view` returns, written once for the blocking, asyncio and Twisted clients."""

from __future__ import annotations

import inspect
import os
from collections import OrderedDict
from collections.abc import Awaitable, Callable, ItemsView, Iterator, Mapping, Sequence, ValuesView
from contextlib import suppress
from functools import partial
from operator import itemgetter
from typing import Any, NamedTuple, Self, cast
from weakref import ref

from nebula.client.checked_calls import at_once, call, checked_call, checks_itself
from nebula.client.core.field_texts import fields_in_help
from nebula.client.core.producing.batches import Published
from nebula.client.core.producing.versions import Version
from nebula.client.core.records.building import Message, RecordKey, encoded
from nebula.client.core.values import MAX_TIMEOUT_S, invalid_argument
from nebula.client.host import ClientHost
from nebula.client.serialization.methods import SchemaMethods
from nebula.client.serialization.serializers import decode, undecodable
from nebula.client.views.contents import KEY, FailedFold, FoldedStates, LastRecords
from nebula.client.views.reading import (
    STEP_RECORDS,
    Outdated,
    TopicPass,
    ViewProgress,
    committed_ends,
)
from nebula.errors.client import (
    BlockedByTransaction,
    ClientClosed,
    ClientError,
    Conflict,
    InvalidArgument,
    MadeBeforeFork,
    NoSuchTopic,
    RegistryUnavailable,
    TimedOut,
    TransactionMisuse,
)
from nebula.records.partitioner import partition_of

MAX_LOGGED_FAILURES = 10
"""The keys whose failed folds a view logs. A wrong function fails for every key."""
CONFLICT_WAIT_S = 0.5
"""How long an update waits for the record that has caused its conflict. That may never be committed."""
ABSENT: Any = object()


def _key_bytes(key: object) -> bytes:
    if isinstance(key, str):
        return key.encode(errors="surrogateescape")
    if (data := encoded(key, "key")) is None:
        raise invalid_argument("key", key, "str, bytes or a UUID")
    return data


def _key_text(key: bytes) -> str:
    return key.decode(errors="surrogateescape")


def _positions(offsets: Mapping[int, int]) -> tuple[int, ...]:
    return tuple(map(offsets.__getitem__, range(len(offsets))))


class ValueDecoder:
    """Decodes values without waiting, because it has fetched their schemas when their records arrived."""

    def __init__(self, into: Any, find_schema: Callable[[int | str, None], Awaitable[Any]]) -> None:
        from nebula.schemas.values import parse_framing

        self._into, self._find_schema, self._parse_framing = into, find_schema, parse_framing
        self._schemas: dict[int | str, Any] = {}

    async def prepare(self, records: list[Message]) -> None:
        """Fetch the schemas that these records name. :raises RegistryUnavailable: it did not respond in time."""
        if self._into in (str, bytes, Message):
            return
        for record in [each for each in records if each.value and (not each.value[0] or each.headers)]:
            framed = self._parse_framing(record.value, record.headers)
            if framed is not None and self._schemas.get(framed[0]) is None:
                self._schemas[framed[0]] = await self._find_schema(framed[0], None)

    def __call__(self, record: Message) -> Any:
        into, value = self._into, record.value
        if into is Message:
            return record
        if value is None:
            return None
        if into in (str, bytes) or (framed := self._parse_framing(value, record.headers)) is None:
            return decode(record, "value", None, value, into)
        if (schema := self._schemas.get(framed[0])) is None:
            raise undecodable(record, f"the value refers to schema {framed[0]}, which the client cannot find")
        return decode(record, "value", schema, framed[1], into)


@fields_in_help
class ViewEntry(NamedTuple):
    """A key's value in a view, and the version on which an append can depend."""

    value: Any
    """The value or state; None if the view does not have the key."""
    version: Version
    """The argument `if_version` of `publish`."""


class Loaded(NamedTuple):
    """A pass, and the contents that it fills."""

    reading: TopicPass
    contents: LastRecords


class BaseView[V](Mapping[str, V]):
    """The methods of the mappings that `view` returns."""

    def __init__(
        self,
        client: SchemaMethods,
        topic: str,
        into: Any,
        fold: Callable[[Any, Any], Any] | None,
        timeout: float | None,
    ) -> None:
        if inspect.iscoroutinefunction(fold):
            raise invalid_argument("fold", fold, "a function of (state, record) that is not async")
        self._client, self._topic, self._fold, self._timeout = client, topic, fold, timeout
        self._host: ClientHost = client._host.live
        self._decoder = ValueDecoder(Message if into is None and fold is not None else into, self._find_schema)
        self._process = os.getpid()
        self._progress = ViewProgress(self._host.core.loop)
        self._loaded: Loaded | None = None
        self._loading: TopicPass | None = None
        self._rebuild_error: ClientError | None = None
        self._stopped: BaseException | None = None
        """The reason why the view no longer follows its topic."""
        self._followers: list[ref[ViewChanges[V]]] = []
        self._failed_folds = 0
        self._has_warned_of_keys = False

    def __repr__(self) -> str:
        state = "not loaded" if self._loaded is None else f"{len(self._loaded.contents.stored)} keys"
        return f"<{type(self).__name__} of {self._topic!r}, {'closed' if self._stopped else state}>"

    # The mapping.

    @property
    def _current(self) -> Loaded:
        if self._stopped is not None:
            raise self._stopped.with_traceback(None)
        if self._process != os.getpid():
            raise MadeBeforeFork("only the parent process keeps this view current: create a view in the child process")
        if self._loaded is None:
            raise TypeError("the view is not loaded: use it with `async with`, or await it")
        return self._loaded

    def __getitem__(self, key: RecordKey) -> V:
        if (value := self.get(key, ABSENT)) is ABSENT:
            raise KeyError(key)
        return value

    def get(self, key: RecordKey, default: Any = None) -> V | Any:
        """The value of a key, or `default`. :raises nebula.errors.UndecodableRecord: its record cannot be decoded."""
        contents = self._current.contents
        stored = contents.stored.get(_key_bytes(key))
        return default if stored is None else contents.value_of(stored)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, RecordKey) and _key_bytes(key) in self._current.contents.stored

    def __len__(self) -> int:
        return len(self._current.contents.stored)

    def __iter__(self) -> Iterator[str]:
        return map(_key_text, self._current.contents.stored.copy())

    def copy(self) -> dict[str, V]:
        """A dict of the present keys and values. Unlike ``dict(view)``, it cannot meet a key that was just deleted."""
        contents = self._current.contents
        return {_key_text(key): contents.value_of(stored) for key, stored in contents.stored.copy().items()}

    def items(self) -> ItemsView[str, V]:
        """The items of `copy`."""
        return self.copy().items()

    def values(self) -> ValuesView[V]:
        """The values of `copy`."""
        return self.copy().values()

    # Appends that depend on a key.

    @checked_call
    @checks_itself
    def entry(self, key: RecordKey) -> ViewEntry:
        """A key's value with its version. A key that the view does not have has a version too.

        :raises nebula.errors.InvalidArgument: the key has records in several partitions, so no leader can check it.
        """
        contents, data = self._current.contents, _key_bytes(key)
        # In this order, a record that is applied meanwhile causes a conflict.
        offsets, partitions, stored = contents.offsets, contents.partitions_of(data), contents.stored.get(data)
        if len(partitions) > 1:
            raise InvalidArgument(
                f"the key {key!r} has records in the partitions {partitions} of {self._topic}, so it has no version: "
                "save its records, publish a tombstone to each of these partitions, which clears its state, "
                "and publish the records again to one, in the order of their timestamps"
            )
        partition = partitions[0] if partitions else partition_of(data, len(offsets))
        positions = () if partitions else _positions(offsets)
        version = Version(contents.topic_id, partition, offsets.get(partition, 0), positions)
        return ViewEntry(None if stored is None else contents.value_of(stored), version)

    @call
    async def update(
        self, key: RecordKey, function: Callable[[Any], Any], *, timeout: float | None = None
    ) -> Published | None:
        """Publish ``function(value)`` for a key, unless the key has changed meanwhile. Then call it again.

        Returns the result of the last record once the view has applied it, or None if nothing was published.

        :param function: takes the key's value or state, or None. It returns the record's value, or None to publish
            nothing. With `fold`, a list is several events, of which all or none are stored.
        :raises nebula.errors.Conflict: the key has changed in each attempt until the timeout.
        :raises nebula.errors.DeliveryUnknown: the record may have been stored.
        """
        if not callable(function):
            raise invalid_argument("function", function, "a function that takes the key's value")
        host = self._host
        if host.core.producer.transactions is not None:
            raise TransactionMisuse("an update uses no transactions: use a client without transactional_id")
        deadline = host.now() + (host.core.settings.timeout if timeout is None else timeout)
        while True:
            values, version = await self._decide(key, function, deadline)
            if not values:
                return None
            try:
                published = await self._append(key, values, version, None if timeout is None else deadline - host.now())
            except Conflict:
                if host.now() >= deadline:
                    raise
                await self._wait_for_change(version)
                continue
            with suppress(ClientError):  # the record is stored, so the update has not failed
                await _wait_for(self, published, timeout=max(0.0, deadline - host.now()))
            return published

    async def _decide(
        self, key: RecordKey, function: Callable[[Any], Any], deadline: float
    ) -> tuple[list[Any], Version]:
        """The values to publish, and their version.

        No leader checks a decision to publish nothing, or to raise an exception. So that counts only if the view has
        had all committed records.
        """
        value, version = self.entry(key)
        try:
            if values := await self._values_from(function, value):
                return values, version
        except Exception:
            if await self._is_latest(key, version, deadline):
                raise
        else:
            if await self._is_latest(key, version, deadline):
                return [], version
        value, version = self.entry(key)
        return await self._values_from(function, value), version

    async def _values_from(self, function: Callable[[Any], Any], value: Any) -> list[Any]:
        result = function(value)
        if not self._host.blocks and inspect.isawaitable(result):
            result = await result
        if self._fold is not None and isinstance(result, list | tuple):
            return list(result)
        return [] if result is None else [result]

    async def _is_latest(self, key: RecordKey, version: Version, deadline: float) -> bool:
        await _wait_for(self, timeout=max(0.0, deadline - self._host.now()))
        return self.entry(key).version == version

    async def _append(self, key: RecordKey, values: list[Any], version: Version, timeout: float | None) -> Published:
        records = [(_key_bytes(key), value) for value in values]
        results = cast(Any, self._client).publish_many(self._topic, records, if_version=version, timeout=timeout)
        return (results if self._host.blocks else await results)[-1]

    async def _wait_for_change(self, version: Version) -> None:
        def has_changed() -> object:
            assert self._loaded is not None
            contents = self._loaded.contents
            position = contents.topic_id, version.partition, contents.offsets.get(version.partition)
            has_moved_elsewhere = version.positions and version.positions != _positions(contents.offsets)
            return self._stopped or position != version[:3] or has_moved_elsewhere

        if version.positions:  # partitions may have been added
            self._host.schedule(self._current.reading.check_metadata_soon)
        await self._host.run(partial(self._progress.until, has_changed), CONFLICT_WAIT_S)

    # How current it is.

    @property
    def stale_for(self) -> float:
        """The seconds since the view was last known to have all records. It is below one while all is well."""
        return self._current.reading.stale_for(self._host.now())

    @property
    def outage(self) -> ClientError | None:
        """The error that keeps the view from reading at present; None if there is none."""
        return self._rebuild_error or self._current.reading.consumer.outage.error

    @call
    async def wait_for(
        self, published: Published | Sequence[Published] | None = None, *, timeout: float | None = None
    ) -> None:
        """Wait until the view has applied a record of its topic, or without an argument all that are committed now.

        :param published: the result of `publish` or of `publish_many`.
        :raises nebula.errors.TimedOut: it has not within the timeout.
        """
        reading, core, wanted = self._current.reading, self._host.core, _ends_of(published)

        def has_applied(ends: dict[int, int]) -> bool:
            assert self._loaded is not None
            reading, contents = self._loaded
            is_valid = reading.consumer.closed is None and not reading.is_replaced
            return is_valid and all(contents.offsets.get(number, -1) >= end for number, end in ends.items())

        async def wait(deadline: float) -> bool:
            ends = await committed_ends(core, self._topic, deadline) if wanted is None else wanted
            if reading.is_replaced or any(number not in self._current.contents.offsets for number in ends):
                reading.check_metadata_soon()
            return await self._progress.until(lambda: self._stopped or has_applied(ends), deadline)

        if wanted is not None and has_applied(wanted):
            return
        is_applied = await self._host.run(wait, timeout)
        outage = self.outage  # this raises if the view has stopped
        if not is_applied:
            raise TimedOut(f"the view of {self._topic} has not received the records in time") from outage

    @checked_call
    def changes(self, timeout: float | None = None) -> ViewChanges[V]:
        """Iterate over the (key, value) of each key that changes from now on. The value of a deleted key is None.

        A key that changes several times before the loop gets to it comes once, with its present value. Use ``for``
        with the blocking client, and otherwise ``async for``. The loop ends when the view is closed.

        :param timeout: the loop also ends after this many seconds without a change.
        """
        follower = ViewChanges(self, timeout)
        self._followers.append(ref(follower, self._followers.remove))
        return follower

    @call
    async def close(self) -> None:
        """Stop following the topic. Reading the view then raises `ClientClosed`."""
        await self._exit(None)

    async def _exit(self, _failed: BaseException | None) -> None:
        if self._process == os.getpid():
            self._stop(ClientClosed("the view was closed"))

    def _stop(self, reason: BaseException) -> None:
        self._stopped = self._stopped or reason
        with suppress(ClientClosed):
            for reading in filter(None, (self._loading, self._loaded and self._loaded.reading)):
                self._host.schedule(reading.close)
            self._host.schedule(self._progress.notify)

    # Loading and following.

    async def _open(self) -> Self:
        if self._stopped is not None:
            raise self._stopped
        if self._loaded is None:
            try:
                self._loaded = await self._load()
            except BaseException:
                self._stop(ClientClosed("the view could not be loaded"))
                raise
            self._host.start(self._follow())
        return self

    async def _load(self) -> Loaded:
        """Read the topic up to its present end, as often as it takes to miss nothing."""
        host, was_slow = self._host, False
        while True:
            self._loading = reading = await host.run(
                lambda deadline: TopicPass.open(host.core, self._topic, self._fold is not None, deadline),
                self._timeout,
                TopicPass.close,
            )
            loaded = Loaded(reading, self._new_contents(reading.topic_id))
            try:
                while not reading.has_reached_ends:
                    await self._apply_step(loaded)
                loaded.contents.is_loaded = True
                if await host.run(reading.end_load, MAX_TIMEOUT_S):
                    return loaded
                if was_slow:
                    self._warn("may keep deleted keys, because loading takes longer than delete.retention.ms: raise it")
                    return loaded
                was_slow = True
            except Outdated as reason:
                self._warn(f"is loaded again: {reason}")
            except BaseException:
                with suppress(ClientClosed):
                    host.schedule(reading.close)
                raise
            host.schedule(reading.close)

    def _new_contents(self, topic_id: bytes) -> LastRecords:
        if self._fold is None:
            return LastRecords(topic_id, self._decoder)
        return FoldedStates(topic_id, self._decoder, self._fold, self._report_failed_fold)

    async def _apply_step(self, loaded: Loaded) -> list[Message]:
        """Wait for the next records of a pass, apply them, and return them."""
        if self._stopped is not None:
            raise ClientClosed("the view was closed")
        records, offsets = await self._host.run(lambda _deadline: loaded.reading.next_step(), MAX_TIMEOUT_S)
        if None in map(itemgetter(KEY), records):
            records = self._with_keys(records)
        await self._decoder.prepare(records)
        loaded.contents.apply(records)
        if not loaded.contents.is_out_of_order:
            loaded.contents.offsets = offsets
        if len(records) >= STEP_RECORDS and not self._host.blocks:
            await self._host.sleep(0)
        return records

    async def _follow(self) -> None:
        reason: BaseException = ClientClosed("the view was closed, or its client or event loop has ended")
        try:
            while True:
                try:
                    await self._follow_pass(self._current)
                except Outdated as outdated:
                    self._warn(f"is loaded again: {outdated}")
                    await self._rebuild()
        except ClientClosed:
            pass
        except Exception as error:
            reason = error
            if self._stopped is None:
                self._host.log_failure(f"the view of {self._topic} has stopped", error)
        finally:
            self._stop(reason)

    async def _follow_pass(self, loaded: Loaded) -> None:
        while not loaded.contents.is_out_of_order:
            try:
                records = await self._apply_step(loaded)
            except ClientError as error:
                if not _may_pass(error):
                    raise
                raise Outdated(str(error)) from error
            loaded.contents.forget_old_tombstones()
            self._announce(list(map(itemgetter(KEY), records)))
        raise Outdated("the records of a key have arrived out of order from several partitions")

    async def _rebuild(self) -> None:
        """Replace the contents, through any outage. The program reads the old ones meanwhile."""
        host, old = self._host, self._current
        host.schedule(old.reading.close)
        while self._loaded is old:
            try:
                self._loaded = await self._load()
            except ClientError as error:
                if not _may_pass(error) or self._stopped is not None:
                    raise
                self._rebuild_error = error
                await host.sleep(host.core.settings.retry_max)
        self._rebuild_error = None
        self._announce(self._current.contents.differences(old.contents) if self._followers else [])

    def _announce(self, keys: list[bytes]) -> None:
        for each in self._followers.copy():
            if (follower := each()) is not None:
                follower._add(keys)
        self._host.schedule(self._progress.notify)

    async def _find_schema(self, schema_id: int | str, timeout: None) -> Any:
        has_registry = self._host.core.settings.registry_url or self._client._find_registry
        return await self._client._schema(schema_id, timeout) if has_registry else None

    def _with_keys(self, records: list[Message]) -> list[Message]:
        if not self._has_warned_of_keys:
            self._has_warned_of_keys = True
            first = next(each for each in records if each.key is None)
            self._warn(
                f"leaves out records without a key, such as offset {first.offset} of partition {first.partition}"
            )
        return [each for each in records if each.key is not None]

    def _report_failed_fold(self, failed: FailedFold) -> None:
        self._failed_folds += 1
        if self._failed_folds <= MAX_LOGGED_FAILURES:
            record = failed.record
            where = f"{record.topic}-{record.partition}, offset {record.offset}"
            self._host.log_failure(f"a view could not fold {where}, so reading its key fails", failed.error)

    def _warn(self, text: str) -> None:
        self._host.core.cluster.environment.warn(f"the view of {self._topic} {text}")


_wait_for: Any = BaseView.wait_for
"""`wait_for` as a coroutine for all three clients."""


def _may_pass(error: ClientError) -> bool:
    """Whether a view that is loaded waits for the end of this error."""
    return error.retriable or isinstance(error, NoSuchTopic | BlockedByTransaction | RegistryUnavailable | TimedOut)


def _ends_of(published: Any) -> dict[int, int] | None:
    """The position in each partition after these published records."""
    if published is None:
        return None
    ends: dict[int, int] = {}
    for each in published if isinstance(published, list | tuple) else [published]:
        if not isinstance(each, Mapping) or "partition" not in each or each.get("offset", -1) < 0:
            raise invalid_argument("published", each, "the result of publish or publish_many, with an offset")
        ends[each["partition"]] = max(ends.get(each["partition"], 0), each["offset"] + 1)
    return ends


class ViewChanges[V]:
    """The iterator that `changes` returns."""

    def __init__(self, view: BaseView[V], timeout: float | None) -> None:
        self._view, self._timeout = view, MAX_TIMEOUT_S if timeout is None else timeout
        self._lock = view._host.core.loop.new_lock()
        self._keys = OrderedDict[bytes, None]()
        """The changed keys that the loop has not got yet. It never holds a key twice, so it is bounded."""

    def _add(self, keys: list[bytes]) -> None:
        with self._lock:
            self._keys.update(dict.fromkeys(keys))

    async def _next(self) -> tuple[str, V | None] | None:
        view = self._view
        with suppress(ClientClosed):
            view._current  # noqa: B018  # it raises if the view does not follow its topic
            if len(self._keys) > 0 or await view._host.run(
                lambda deadline: view._progress.until(lambda: self._keys or view._stopped, deadline), self._timeout
            ):
                view._current  # noqa: B018
                with self._lock:
                    key = self._keys.popitem(last=False)[0]
                return _key_text(key), view.get(key)
            if (outage := view.outage) is not None:
                raise outage  # it is unknown whether keys have changed
        return None

    def __iter__(self) -> Self:
        if not self._view._host.blocks:
            raise TypeError("iterate over this view's changes with `async for`")
        return self

    def __next__(self) -> tuple[str, V | None]:
        if (change := at_once(iter(self)._next())) is None:
            raise StopIteration
        return change

    def __aiter__(self) -> Self:
        if self._view._host.blocks:
            raise TypeError("iterate over this view's changes with `for`")
        return self

    async def __anext__(self) -> tuple[str, V | None]:
        if (change := await self._next()) is None:
            raise StopAsyncIteration
        return change
