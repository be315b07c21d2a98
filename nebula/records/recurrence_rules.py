"""The rule of a recurring schedule: its headers, and the times of its occurrences.

    nebula.cron     five fields as in crontab(5), or a nickname such as @daily
    nebula.zone     optional, with nebula.cron: the name of a time zone in the IANA database; UTC by default
    nebula.every    instead of nebula.cron: an interval in milliseconds, as decimal digits

The library cronsim evaluates cron expressions. It treats daylight saving time as Debian's cron does.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime, tzinfo
from functools import lru_cache
from typing import NamedTuple

from nebula.model import InvalidBatch
from nebula.records.record import HeaderPair

CRON, ZONE, EVERY = "nebula.cron", "nebula.zone", "nebula.every"
NEVER_MS = 253_402_300_799_999
"""The last millisecond of the year 9999, which stands for the occurrence after a rule's last one."""
INTERVALS_MS = range(1000, 36_500 * 86_400_000 + 1)
"""The valid intervals: one second to 100 years. Each occurrence costs a transaction."""
MAX_CRON_LENGTH = 200
"""The longest expression. Each progress record repeats it, and those of one delivery must fit into a batch."""
NICKNAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
ZONE_NAME = re.compile(r"[A-Z][\w+-]{0,30}(/[\w+-]{1,30}){0,2}", re.ASCII)
"""The valid names of time zones. This excludes files such as `localtime`, which differ between nodes."""
RANGE_TO_SUNDAY = re.compile(r"\b([1-6]|mon|tue|wed|thu|fri|sat)-(?:0|sun)\b", re.I)
CACHE_SIZE = 1024
YEAR_S = 365 * 86_400


class InvalidRule(InvalidBatch):
    """The rule of a recurring schedule cannot be evaluated, or has no occurrence."""


class RecurrenceRule(NamedTuple):
    """A cron expression with its time zone, or an interval. Declarations with equal rules continue each other."""

    cron: str = ""
    zone: str = ""
    every_ms: int = 0

    @classmethod
    def of_cron(cls, cron: str, zone: str | None = None) -> RecurrenceRule:
        """Create a rule from a user's expression.

        Sunday at the end of a range becomes 7, the only form that nodes accept.
        """
        fields = cron.split()
        if len(fields) == 5:
            fields[4] = RANGE_TO_SUNDAY.sub(r"\1-7", fields[4])
        return cls(" ".join(fields), "UTC" if zone is None else zone)

    @classmethod
    def of(cls, headers: Mapping[str, bytes | None]) -> RecurrenceRule:
        """Decode a rule without evaluating it. :raises InvalidRule: the headers do not have the form of one."""
        return _decode_rule(headers.get(CRON), headers.get(ZONE), headers.get(EVERY))

    def headers(self) -> list[HeaderPair]:
        if self.every_ms:
            return [(EVERY, b"%d" % self.every_ms)]
        return [(CRON, self.cron.encode()), (ZONE, self.zone.encode())]

    def validate(self, from_ms: int) -> None:
        """Raise the error that `first_ms` would raise, but faster.

        Each field is checked separately, and because rules share few values per field, the results are usually cached.
        """
        fields, near_s = self.cron.split(), from_ms // 1000 // YEAR_S * YEAR_S
        if len(fields) == 5:
            parts = f"{fields[0]} * * * *", f"* {fields[1]} * * *", " ".join(["* *", *fields[2:]])
            with suppress(InvalidRule):
                if _time_zone(self.zone) and all(_cron_after(part, "UTC", near_s) != NEVER_MS for part in parts):
                    return
        self.first_ms(from_ms)

    def first_ms(self, from_ms: int) -> int:
        """The first occurrence at or after a time. An interval begins at that time.

        :raises InvalidRule: there is none, or the rule is invalid.
        """
        first_ms = from_ms if self.every_ms else _cron_after(self.cron, self.zone, (from_ms - 1) // 1000)
        if first_ms == NEVER_MS:
            raise InvalidRule(f"the cron expression {self.cron!r} matches no date in the next 50 years")
        return first_ms

    def next_ms(self, due_ms: int, now_ms: int) -> int:
        """The occurrence that follows both the one at `due_ms` and the present, so that missed ones become one.

        :raises InvalidRule: the rule is invalid.
        """
        after_ms = max(due_ms, now_ms)
        if self.every_ms:
            return min(NEVER_MS, after_ms + self.every_ms - (after_ms - due_ms) % self.every_ms)
        return _cron_after(self.cron, self.zone, after_ms // 1000)


@lru_cache(CACHE_SIZE)
def _decode_rule(cron: bytes | None, zone: bytes | None, every: bytes | None) -> RecurrenceRule:
    """Decode a rule from its header values. The cache lets schedules with equal rules share one object."""
    if cron is not None and every is None:
        if max(len(cron), len(zone or b"")) > MAX_CRON_LENGTH:
            raise InvalidRule(f"a cron expression or a time zone has at most {MAX_CRON_LENGTH} characters")
        expression = " ".join(cron.decode("ascii", "replace").split())
        return RecurrenceRule(expression, "UTC" if zone is None else zone.decode("ascii", "replace"))
    if every is None or cron is not None or zone is not None:
        raise InvalidRule(f"a recurring schedule needs either the header {CRON}, which may have {ZONE}, or {EVERY}")
    if not (len(every) < 20 and every.isdigit() and int(every) in INTERVALS_MS):
        raise InvalidRule(f"the header {EVERY} must be 1 second to 100 years in milliseconds, in decimal digits")
    return RecurrenceRule(every_ms=int(every))


@lru_cache(CACHE_SIZE)
def _cron_after(cron: str, zone: str, after_s: int) -> int:
    """The first occurrence after `after_s`, in milliseconds; `NEVER_MS` if there is none."""
    try:
        # In an hour that is repeated, cronsim may begin with a time of its first pass.
        times = (int(each.timestamp()) for each in _matches(cron, datetime.fromtimestamp(after_s, _time_zone(zone))))
        return min(NEVER_MS, next((1000 * each for each in times if each > after_s), NEVER_MS))
    except OverflowError, ValueError:  # after the year 9999
        return NEVER_MS


def _matches(cron: str, after: datetime) -> Iterator[datetime]:
    """Parse an expression, and return an iterator of its times."""
    from cronsim import CronSim, CronSimError  # most programs have no recurring schedule

    expression = NICKNAMES.get(cron, cron)
    if len(expression.split()) != 5:  # libraries disagree on the position of a sixth field
        raise InvalidRule(
            f"the cron expression {cron!r} must have five fields: minute, hour, day of month, month and day of week"
        )
    try:
        return CronSim(expression, after)
    except CronSimError as error:
        raise InvalidRule(f"the cron expression {cron!r} is invalid: {str(error).lower()}") from None


@lru_cache(CACHE_SIZE)
def _time_zone(name: str) -> tzinfo:
    from zoneinfo import ZoneInfo

    if name == "UTC":
        return UTC
    try:
        if ZONE_NAME.fullmatch(name):
            return ZoneInfo(name)
    except KeyError, ValueError, OSError:
        pass
    raise InvalidRule(f"the time zone {name!r} is unknown: use a name of the IANA database, such as Europe/Berlin")
