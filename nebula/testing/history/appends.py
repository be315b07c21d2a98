"""Appends with an ID or a version, and their rules: each ID is stored once, and each version has one winner."""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import count
from typing import Literal

from nebula.testing.history.judge import Violation

type RecordPlace = tuple[int, int]
"""A partition and an offset."""


@dataclass(slots=True)
class RecordedAppend:
    """One call of `publish`."""

    name: str
    """The record's value, which no other call has."""
    key: str | None
    id: str | None
    after: str | None
    """For a call with a version, the name of the key's last record that the caller has seen; empty if it saw none."""
    began: int
    ended: int | None = None
    """None if the outcome is unknown. Both times only give the order of events."""
    outcome: Literal["unknown", "stored", "duplicate", "conflict"] = "unknown"
    place: RecordPlace | None = None

    @property
    def contest(self) -> str:
        """The ID, or the key's state, of which only one call may store a record."""
        return f"the ID {self.id}" if self.after is None else f"the key {self.key} after {self.after or 'no record'}"


class RecordedAppends:
    """The appends to one topic. A key that gets records with versions must get no others. Threads may share it."""

    def __init__(self, topic: str) -> None:
        self._topic = topic
        self.calls: dict[str, RecordedAppend] = {}
        self._clock = count()

    def begin(self, key: str | None, record_id: str | None = None, after: str | None = None) -> RecordedAppend:
        """Register a call before it is made. It has either an ID or a version."""
        now = next(self._clock)
        call = self.calls[f"call-{now}"] = RecordedAppend(f"call-{now}", key, record_id, after, now)
        return call

    def succeeded(self, call: RecordedAppend, place: RecordPlace, is_duplicate: bool = False) -> None:
        call.ended, call.place, call.outcome = next(self._clock), place, "duplicate" if is_duplicate else "stored"

    def conflicted(self, call: RecordedAppend) -> None:
        call.ended, call.outcome = next(self._clock), "conflict"

    def judge(self, log: Iterable[tuple[RecordPlace, str]]) -> list[Violation]:
        """Return the violations, given the place and the name of each record in the topic."""
        stored = {place: self.calls[name] for place, name in log}
        winners = defaultdict[str, list[RecordPlace]](list)
        for place, call in stored.items():
            winners[call.contest].append(place)
        violations = [
            self._violation("ID twice" if stored[places[0]].id else "two winners", f"{contest} has {places}", places[1])
            for contest, places in winners.items()
            if len(places) > 1
        ]
        for call in self.calls.values():
            places = winners[call.contest]
            own = [place for place in places if stored[place] is call]
            is_right = {
                "unknown": True,
                "stored": call.place in own,
                "duplicate": call.place in places and not own,
                "conflict": not own,
            }[call.outcome]
            if not is_right:
                text = (
                    f"{call.name} got {call.outcome} and {call.place}, but lies at {own}. {call.contest} has {places}"
                )
                violations.append(self._violation("wrong result", text, call.place or own[0]))
        return violations

    def _violation(self, rule: str, text: str, place: RecordPlace) -> Violation:
        return Violation(rule, f"{self._topic}-{place[0]}", text, place[1])
