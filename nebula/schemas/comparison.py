"""Compares the types of a writer's and a reader's schema pair by pair, including recursive types."""

from collections.abc import Iterable

Incompatibility = tuple[str, str]
"""Confluent's error type, and the path at which it applies."""
MAX_REPORTED = 20
"""The maximum number of incompatibilities that are kept for one pair."""


class SchemaComparison[Part]:
    """The base of schema comparisons. A subclass implements `differences`, and calls `compare` for the parts of a pair.

    A pair that is reached again while it is being compared is assumed to be compatible. If it then proves incompatible,
    every pair that was found compatible in the meantime is forgotten, because that result may rest on the assumption.
    """

    def __init__(self) -> None:
        self._compatible: dict[tuple[Part, Part], None] = {}
        """The pairs that count as compatible, in the order in which their comparisons began."""
        self._incompatible: dict[tuple[Part, Part], list[Incompatibility]] = {}

    def compare(self, writer: Part, reader: Part, path: str = "") -> list[Incompatibility]:
        """Why `reader` cannot read all values of `writer`; empty if it can."""
        pair = writer, reader
        if pair not in self._compatible and pair not in self._incompatible:
            known_count = len(self._compatible)
            self._compatible[pair] = None
            if found := list(dict.fromkeys(self.differences(writer, reader))):
                self._incompatible[pair] = found[:MAX_REPORTED]
                while len(self._compatible) > known_count:
                    self._compatible.popitem()
        return [(kind, path + subpath) for kind, subpath in self._incompatible.get(pair, ())]

    def differences(self, writer: Part, reader: Part) -> Iterable[Incompatibility]:
        """The incompatibilities of one pair, with paths relative to it."""
        raise NotImplementedError
