"""Argument checks: all clients accept the same values, and refuse others at once, naming the argument."""

import inspect
import math
import os
import time
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Any
from unittest import mock

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from nebula import client
from nebula.client import NebulaClient, Records, Settings, aio, deferred
from nebula.client.checked_calls import CHECKS, check_of
from nebula.client.core.administration.acls import Acl, AclFilter
from nebula.client.core.consuming.starts import start_of
from nebula.client.core.field_texts import field_texts
from nebula.client.core.producing.batches import outgoing, outgoing_rows
from nebula.client.core.records.building import Message
from nebula.client.core.values import (
    check_flag,
    check_integer,
    check_seconds,
    check_text,
    of_datetime,
    setting_text,
    time_ms,
)
from nebula.client.options import ConsumeArguments, SettingArguments
from nebula.errors.client import InvalidArgument, InvalidRecord
from tests.support.tiers import in_tier

TIER = "quick"

NOBODY = "127.0.0.1:1"
NOW = 1_797_811_200_000
FREE = {
    "Callable[[T], object] | Callable[[T, Message], object] | Callable[[Message], object]",
    "type[T] | UnionType | None", "AttemptHook | None",
    "Any", "Value", "RecordValue", "str | bytes | None", "Message", "Iterable[Any]", "Wanted", "AclFilter",
    "Iterable[Acl]", "OpenTransaction", "Callable[..., Any]",
    "type[Exception] | tuple[type[Exception], ...]", "Unpack[ConsumeArguments]", "Unpack[SettingArguments]",
    "Unpack[JobArguments]", "JobPlan | None",
}  # fmt: skip
"""Annotations whose arguments have a check of their own, or may be anything."""


class Topic(str, Enum):  # noqa: UP042  # its hash is that of its name in the program
    """Names of topics, as programs like to keep them."""

    ORDERS = "orders"


class Whole:
    """A whole number of another library: numpy's are such."""

    def __index__(self) -> int:
        return 7


class ValueTests(SynchronousTestCase):
    """One argument at a time."""

    def refused(self, check: Any, *values: Any) -> None:
        for value in values:
            with self.assertRaises(InvalidArgument) as caught:
                check("size", value)
            self.assertIn(f"size is {str(value)[:9]}" if isinstance(value, int) else "size is ", str(caught.exception))
            self.assertIn(f"of type {type(value).__name__}; it should be", str(caught.exception))

    def test_whole_numbers(self) -> None:
        """If this failed, a number from a DataFrame would be refused,
        or text and truth values would count as numbers."""
        self.assertEqual([check_integer("size", value) for value in (7, 7.0, Whole(), Decimal(7).__int__())], [7] * 4)
        self.refused(check_integer, "7", 7.5, True, None, math.nan, math.inf, 1 << 40, [7])

    def test_acls(self) -> None:
        """If this failed, a mistyped ACL or filter would raise a KeyError that names neither the field nor its valid
        values."""
        admin, acl = self.enterContext(NebulaClient(NOBODY)), Acl("User:alice", "read", "topic", "orders")
        wrong = {"operation": "ALL", "kind": "queue", "allow": "deny", "principal": 7, "name": ["a"], "host": 1}
        for name, value in wrong.items():
            self.assertRaisesRegex(InvalidArgument, f"{name} is ", admin.add_acls, [acl, acl._replace(**{name: value})])
        for name, value in (wrong | {"pattern": "prefixed"}).items():
            self.assertRaisesRegex(InvalidArgument, f"{name} is ", admin.remove_acls, AclFilter(**{name: value}))
        self.assertRaisesRegex(InvalidArgument, "one of any, all, read", admin.acls, AclFilter(operation="ALL"))
        self.assertRaisesRegex(InvalidArgument, "should be an Acl,", admin.add_acls, acl)
        self.assertRaisesRegex(InvalidArgument, "should be an AclFilter", admin.remove_acls, acl)

    def test_seconds(self) -> None:
        """If this failed, a timeout that is over would be refused,
        or one of a wrong type would be noticed in another thread."""
        values = (3, 2.5, timedelta(minutes=1), -4)
        self.assertEqual([check_seconds("size", value) for value in values], [3.0, 2.5, 60.0, 0.0])
        self.assertLess(check_seconds("size", math.inf), 1e9)
        self.refused(check_seconds, "3", True, math.nan, None)

    def test_text_and_truth(self) -> None:
        """If this failed, a topic from an Enum would be looked up under the name that it has in the program."""
        self.assertEqual([(value, type(value)) for value in (check_text("size", Topic.ORDERS),)], [("orders", str)])
        self.refused(check_text, b"orders", 5, "\ud800", None, "x" * 40_000)
        self.assertEqual([check_flag("size", value) for value in (True, 1, 0)], [True, True, False])
        self.refused(check_flag, "yes", 2)

    def test_times(self) -> None:
        """If this failed, the commonest mistake, time.time() * 1000, would be refused,
        and time.time() would be taken for milliseconds."""
        instant = datetime(2026, 12, 21, 12, tzinfo=timezone(timedelta(hours=2)))
        self.assertEqual(time_ms("size", instant), 1_797_847_200_000)
        self.assertEqual(time_ms("size", datetime(2026, 12, 21, 12, 0, 0, 123_000).astimezone()) % 1000, 123)
        self.assertEqual(time_ms("size", datetime(2026, 12, 21)), time_ms("size", datetime(2026, 12, 21).astimezone()))
        self.assertEqual([time_ms("size", value) for value in (1000, NOW + 0.75)], [1000, NOW])
        self.refused(time_ms, 1_797_811_200.5, "1797811200000", -1, math.nan, datetime(1, 1, 1))

    def test_times_in_seconds(self) -> None:
        """If this failed, a record whose time was given in seconds would lie in January 1970,
        and retention would delete it at once."""
        self.refused(time_ms, 1_797_811_200, 1_010_000_000)
        with self.assertRaisesRegex(InvalidArgument, "size is 1797811200, .*multiply it by 1000"):
            time_ms("size", 1_797_811_200)
        on_purpose = [0, 1, 5_000, 10**9, (1 << 31) - 1, 10**12]
        self.assertEqual([time_ms("size", value) for value in on_purpose], on_purpose)
        self.assertEqual(time_ms("size", datetime(1970, 1, 20, tzinfo=UTC)), 1_641_600_000)

    def test_settings_of_topics(self) -> None:
        """If this failed, True would be sent as "True", which brokers take for false."""
        values: list[Any] = [True, 5.0, ["compact", "delete"], timedelta(days=1), "3d", 0.5]
        self.assertEqual(
            [setting_text(value) for value in values], ["true", "5", "compact,delete", "86400000", "3d", "0.5"]
        )


class StartTests(SynchronousTestCase):
    """The start and end positions of reading."""

    def test_forms(self) -> None:
        """If this failed, a moment or an age would lead to another record than the one that is meant."""
        morning = datetime(2026, 12, 21, tzinfo=UTC)
        local = int(datetime(2026, 12, 21).timestamp() * 1000)
        for where, start in (
            (7, 7),
            (-10, -10),
            ("7", 7),
            ("-10", -10),
            ("earliest", "earliest"),
            ("end", "latest"),
            ("now", "latest"),
            (Whole(), 7),
            ("10m", f"@{NOW - 600_000}"),
            ("1.5 h", f"@{NOW - 5_400_000}"),
            (timedelta(days=1), f"@{NOW - 86_400_000}"),
            (morning, f"@{NOW}"),
            ("2026-12-21T00:00:00Z", f"@{NOW}"),
            ("2026-12-21", f"@{local}"),
            (date(2026, 12, 21), f"@{local}"),
            (f"@{NOW}", f"@{NOW}"),
            (f"@{NOW // 1000}", f"@{NOW}"),
            ("@5", "@5"),
        ):
            self.assertEqual(start_of("offset", where, NOW), start, where)

    def test_invalid_positions(self) -> None:
        """If this failed, a mistake would be read as the beginning of the topic,
        or would be noticed only while reading."""
        for wrong in ("yesterday", "10 minutes", "@x", "", None, 2.5, True, b"earliest", "²", "@" + "9" * 30):
            with self.assertRaisesRegex(InvalidArgument, "offset is .* it should be"):
                start_of("offset", wrong, NOW)


class RecordTests(SynchronousTestCase):
    """Records as programs give them."""

    def test_rows(self) -> None:
        """If this failed, one row that is none would fail all others,
        or "ab" would be published as key a with value b."""
        read = Message("old", 3, 9, 1000, b"k", b"v", (("h", b"x"),))
        rows = outgoing_rows(
            [("k", "v"), ["k", "v", {"a": "b"}, 5, 2], read, "ab", {"key": 1}, ("k",), 5, ("k", {1})], None, NOW
        )
        self.assertEqual(
            [row if isinstance(row, Exception) else (row[0], row[2]) for row in rows[:3]],
            [
                ((b"k", b"v", (), NOW), None),
                ((b"k", b"v", (("a", b"b"),), 5), 2),
                ((b"k", b"v", (("h", b"x"),), 1000), None),
            ],
        )
        self.assertEqual([type(row) for row in rows[3:]], [InvalidRecord] * 5)
        self.assertIn("record 5: it has 1 parts", str(rows[5]))

    def test_a_copy_keeps_its_time(self) -> None:
        """If this failed, a topic in which somebody once gave a time in seconds could not be copied, or new records
        could get such a time."""
        seconds = NOW // 1000
        stored = Message("old", 3, 9, seconds, b"k", b"v", ())
        kept, in_seconds, given = outgoing_rows([stored, ("k", "v", (), seconds), ("k", "v", (), NOW)], None, NOW)
        assert isinstance(kept, tuple) and isinstance(given, tuple)
        self.assertEqual((kept[0][3], given[0][3]), (seconds, NOW))
        self.assertIn(f"record 1: timestamp_ms is {seconds}", str(in_seconds))

    def test_arguments_are_copied(self) -> None:
        """If this failed, a dict that a program uses again would be stored with what was put into it later."""
        value = {"n": 1}
        row, _size, _partition = outgoing(bytearray(b"k"), value, None, (), None, NOW)
        value["n"] = 2
        self.assertEqual(row[:2], (b"k", b'{"n":1}'))

    def test_headers(self) -> None:
        """If this failed, text in the place of headers would be taken apart into letters."""
        for wrong in ("ab", ["ab"], 5, {"a": 1}, [(b"a", b"b")], [("a", "b", "c")]):
            self.assertRaises(InvalidRecord, outgoing, None, b"v", None, wrong, None, NOW)


class FaceTests(SynchronousTestCase):
    """The three clients side by side."""

    def methods(self, cls: type) -> dict[str, list[str]]:
        """Public methods, and the names of their arguments."""
        functions = inspect.getmembers(cls, inspect.isfunction)
        return {name: list(inspect.signature(method).parameters)[1:] for name, method in functions if name[0] != "_"}

    def test_same_methods(self) -> None:
        """If this failed, a program that moves from one client to another would miss a call,
        or pass an argument to another place."""
        ours, readers = self.methods(NebulaClient), self.methods(Records)
        for other, other_reader in ((aio.Client, aio.Records), (deferred.Client, deferred.Subscription)):
            other_methods = self.methods(other)
            self.assertEqual(set(ours), set(other_methods), other)
            for name, arguments in ours.items():
                self.assertEqual(sorted(arguments), sorted(other_methods[name]), name)
                positional = [
                    argument
                    for argument in arguments
                    if argument in ("topic", "key", "value", "partition", "offset", "group")
                ]
                self.assertEqual(
                    positional, [parameter for parameter in other_methods[name] if parameter in positional], name
                )
            other_methods = self.methods(other_reader)
            self.assertEqual(set(readers), set(other_methods), other_reader)
            self.assertEqual(readers["poll"], other_methods["poll"])
            self.assertEqual(readers["poll"], ["timeout", "max_records"])

    def test_every_argument_is_checked(self) -> None:
        """If this failed, a new method would hand its arguments on unchecked,
        and a mistake would be noticed in another thread."""
        for cls in (NebulaClient, Records, aio.Client, aio.Records, deferred.Client, deferred.Subscription):
            for name, method in inspect.getmembers(cls, inspect.isfunction):
                for parameter in list(inspect.signature(method).parameters.values())[1:] if name[0] != "_" else ():
                    known = (
                        check_of(parameter.annotation) is not None
                        or parameter.annotation in FREE
                        or hasattr(method, "checks_itself")
                    )
                    self.assertTrue(
                        known or parameter.annotation == "Time | None",
                        f"{cls}.{name}({parameter.name}: {parameter.annotation})",
                    )
        for name, annotation in Settings.__annotations__.items():
            self.assertTrue(annotation.removesuffix(" | None") in CHECKS or name.endswith("token"), name)
        for name, annotation in client.Consume.__annotations__.items():
            self.assertTrue(annotation.removesuffix(" | None") in CHECKS or name == "listener", name)

    def test_editors_know_every_keyword(self) -> None:
        """If this failed, editors would not complete a setting, and type checkers would treat it as misspelt."""
        for given, kind, excluded in (
            (SettingArguments, Settings, {"host", "acks"}),
            (ConsumeArguments, client.Consume, {"partitions", "start", "end", "until_end", "group"}),
        ):
            hints = {name: hint.__forward_arg__ for name, hint in given.__annotations__.items()}
            expected = {name: hint.replace("Start", "Where") for name, hint in kind.__annotations__.items()}
            self.assertEqual(dict(hints.items() - expected.items()).keys() | expected.keys() - hints.keys(), excluded)

    def test_refused_by_all(self) -> None:
        """If this failed, a mistake would raise struct.error, hang, or be blamed on the nodes."""
        calls: list[tuple[str, dict[str, Any], str]] = [
            ("create_topic", {"name": "t", "partitions": "3"}, "partitions is '3', of type str"),
            ("add_partitions", {"name": "t", "total": None}, "total is None"),
            ("delete_topic", {"name": b"t"}, "name is b't', of type bytes"),
            ("leader", {"topic": "t", "partition": "1"}, "partition is '1'"),
            ("topics", {"timeout": "5"}, "timeout is '5'"),
            ("reset_group", {"group": "g", "topic": "t", "to": "soon"}, "to is 'soon'"),
            ("delete_group_offsets", {"group": "g", "places": "t"}, "places is 't'"),
            ("alter_topic_configs", {"name": "t", "changes": "3d"}, "changes is '3d'"),
        ]
        twisted: Any = deferred.Client(MemoryReactorClock(), NOBODY)
        with NebulaClient(NOBODY) as blocking:
            for name, arguments, message in calls:
                with self.assertRaisesRegex(InvalidArgument, message):
                    getattr(blocking, name)(**arguments)
                self.assertIn(
                    message, str(self.failureResultOf(getattr(twisted, name)(**arguments), InvalidArgument).value)
                )
                waiting = getattr(aio.Client(NOBODY), name)(**arguments)
                with self.assertRaisesRegex(InvalidArgument, message):
                    waiting.send(None)

    def test_settings(self) -> None:
        """If this failed, a setting of a wrong type would be noticed at the first call, in another thread, or never."""
        for wrong, message in (
            ({"timeout": "5"}, "timeout is '5'"),
            ({"max_in_flight": 0}, "max_in_flight is 0"),
            ({"acks": 2}, "acks is 2"),
            ({"compression": "zip"}, "one of none, gzip"),
            ({"stall_timeout": 0}, "at least 0.001 s"),
            ({"port": 0}, "port is 0"),
        ):
            for make in (NebulaClient, aio.Client, lambda **options: deferred.Client(MemoryReactorClock(), **options)):
                with self.assertRaisesRegex(InvalidArgument, message):
                    make(**wrong)  # type: ignore[arg-type]
        self.assertEqual(aio.Client(acks="all", linger=timedelta(milliseconds=5))._core.settings.acks, -1)

    @in_tier("gate")
    def test_help(self) -> None:
        """If this failed, `help(Settings)` would print names and defaults, and no explanation;
        that of a record would not name its fields."""
        offered = [each for name in client.__all__ if hasattr(each := getattr(client, name), "__annotations__")]
        self.assertLessEqual({Settings, Message}, set(offered))
        # TopicPartition is the server's type too, and its two fields need no explanation.
        for cls in set(offered) - {client.TopicPartition}:
            self.assertEqual(list(field_texts(cls)), list(cls.__annotations__), cls)
            for name, meaning in field_texts(cls).items():
                self.assertIn(f"{name}\n    {meaning}", cls.__doc__ or "")


class LocalTimeTests(SynchronousTestCase):
    """Datetimes without a time zone."""

    def test_the_skipped_hour(self):
        """If this failed, 02:30 in the night in which daylight saving begins would come before 01:45."""
        self.addCleanup(time.tzset)
        self.enterContext(mock.patch.dict(os.environ, TZ="EST5EDT,M3.2.0,M11.1.0"))
        time.tzset()
        early, skipped = (of_datetime("at", datetime(2037, 3, 8, *args)) for args in ((1, 45), (2, 30, 0, 7000)))
        self.assertEqual(skipped - early, 45 * 60_000 + 7)
