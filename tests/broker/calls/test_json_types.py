"""The validation of the JSON values that peers send."""

from typing import Annotated, Literal, NamedTuple

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.calls.json_types import compile_reader, compile_validator

TIER = "quick"


class Row(NamedTuple):
    name: str
    span: tuple[int, int] | None


class JsonTypeTests(SynchronousTestCase):
    def test_validation(self):
        """If this failed, a handler would get, and perhaps store, a value that its declaration excludes."""
        for hint, valid, invalid in (
            (Annotated[int, range(1, 3)], [1, 2], [0, 3, 1.0, "1"]),
            (Annotated[str, "a text"], ["a"], [1]),
            (Literal["a", "b"], ["b"], ["c"]),
            (int | None, [1, None], ["1"]),
            (float, [1, 1.5], [None]),
            (dict[str, int], [{}], [[]]),
            (list[str], [[], ["a"]], ["a", ["a", 1]]),
            (tuple[str, str], [["a", "b"]], ["ab", ["a"], ["a", 1], ["a"] * 3]),
            (Row, [["a", None], ["a", [1, 2]]], [None, ["a"], ["a", [1]], [1, None], ["a", None, None]]),
        ):
            self.assertEqual(list(filter(compile_validator(hint), [*valid, *invalid])), valid, hint)

    def test_tuples_are_restored(self):
        """If this failed, a call would have other types on a peer than on the caller's own node."""
        rows = compile_reader(list[Row])([["a", [1, 2]], ["b", None]])
        self.assertEqual([row.span for row in rows], [(1, 2), None])
