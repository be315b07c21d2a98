"""Tables and parameters: searching, sorting and paging of lists, differences between two responses,
and the parameters of actions."""

import difflib
import json
import math
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha256
from typing import Any, NamedTuple, cast

from nebula.broker.admin.responses.changes import ActionPlan, ChangedValue
from nebula.broker.admin.responses.lists import PageNumbers
from nebula.broker.admin.source import Query
from nebula.model import NebulaError

ROWS, MAX_PAGE_ROWS = 30, 500
MAX_DIGITS = 100
"""The maximum number of digits in a number. Python refuses to parse one with thousands."""
MAX_COMPARED_NAMES = 40
"""The number of neighboring names that are compared with a misspelt one. Each comparison takes up to 0.1 ms."""
DELETION_GROWTH = 1.1
"""The factor by which a deletion may exceed its preview. With none, that of a busy topic could never be confirmed."""
ActionBody = Mapping[str, object]
"""The parameters of an action, not yet validated. Read them with `text` and `body_integer`."""


class BadRequest(NebulaError):
    """An HTTP request that cannot be served as it is."""

    code = "NEB-2401"

    def __init__(self, text: str, remedy: str = "", status: int = 400, action_code: str = "") -> None:
        """:param action_code: replaces `code` if an action is refused, so that it is the one that the CLI prints."""
        super().__init__(text)
        self.remedy, self.status, self.action_code = remedy, status, action_code


def not_caught_up() -> BadRequest:
    """The refusal of a node that has just started, and may lack topics, users and ACLs."""
    return BadRequest("This node has not caught up with its cluster yet.", "Run `nebula doctor`.", 503)


def suggest_name(name: str, known: Iterable[str]) -> str:
    """A suggestion for a misspelt name; empty if no known name is similar."""
    names, name = list(known), name[:MAX_DIGITS]
    if len(names) > 2 * MAX_COMPARED_NAMES:  # a typo leaves the beginning or the end as it is
        forwards, backwards = sorted(names), sorted(each[::-1] for each in names)
        names = [*_around(forwards, name), *(each[::-1] for each in _around(backwards, name[::-1]))]
    found = difflib.get_close_matches(name, names, 1, 0.5)
    return f"Did you mean {found[0]!r}?" if found else ""


def _around(names: list[str], name: str) -> list[str]:
    first = max(0, bisect_left(names, name) - MAX_COMPARED_NAMES // 2)
    return names[first : first + MAX_COMPARED_NAMES]


def query_text(query: Query, name: str, default: str = "") -> str:
    """The last value of a parameter."""
    return query.get(name, [default])[-1]


def number(query: Query, name: str, default: int, low: int, high: int) -> int:
    """A parameter that is a whole number.

    :raises BadRequest: it is not an integer, or out of its bounds.
    """
    text = query_text(query, name, str(default))
    if not text.isdecimal() or len(text) > MAX_DIGITS or not low <= int(text) <= high:
        raise BadRequest(f"{name} is {text[:MAX_DIGITS]!r}", f"It must be an integer from {low} to {high:,}.")
    return int(text)


def query_time(query: Query, name: str, now: float) -> float | None:
    """A parameter that is a time in seconds since 1970, or before `now` if it is negative; None if it is missing.

    :raises BadRequest: it is neither.
    """
    text = query_text(query, name)
    try:
        seconds = float(text) if text else None
    except ValueError:
        seconds = math.nan
    if seconds is not None and not abs(seconds) < 1 << 40:
        raise BadRequest(
            f"{name} is {text!r}.", "It must be a Unix time in seconds, or a negative offset from now, such as -600."
        )
    return seconds if seconds is None or seconds >= 0 else seconds + now


def table[NamedRow: Mapping[str, object]](
    rows: Iterable[NamedRow], key: str, query: Query, by: str | None = None
) -> tuple[PageNumbers, list[NamedRow]]:
    """One page of `rows`, whose names are in the field `key`: those that contain `q`, in the order of `sort`.

    Without `sort` they are sorted by the key `by`, or stay in their order if that is empty.

    :raises BadRequest: there is no such key to sort by, or `rows` or `page` is invalid.
    """
    everything = list(rows)
    search_text = query_text(query, "q").lower()
    found = [row for row in everything if search_text in str(row[key]).lower()]
    found = _sorted(found, query_text(query, "sort", key if by is None else by))
    return page_of(found, len(everything), query)


def page_of[AnyRow](found: Sequence[AnyRow], total: int, query: Query) -> tuple[PageNumbers, list[AnyRow]]:
    """The requested page of `found`. `total` is the number of rows before filtering."""
    size = number(query, "rows", ROWS, 1, MAX_PAGE_ROWS)
    page = number(query, "page", 1, 1, 1_000_000)
    return {"total": total, "found": len(found), "page": page}, list(found[(page - 1) * size : page * size])


def _sorted[NamedRow: Mapping[str, object]](found: list[NamedRow], wanted: str) -> list[NamedRow]:
    if not wanted:
        return found
    column = wanted.removeprefix("-")
    if found and (column not in found[0] or isinstance(found[0][column], list | dict)):
        names = ", ".join(name for name, value in found[0].items() if not isinstance(value, list | dict))
        raise BadRequest(f"there is no column {column!r} to sort by", f"The columns are {names}.")
    known = [row for row in found if row[column] is not None]
    known.sort(key=lambda row: cast(Any, row[column]), reverse=wanted.startswith("-"))
    return known + [row for row in found if row[column] is None]


def patch(old: object, new: object) -> object:
    """The difference from `old` to `new`, as a JSON merge patch (RFC 7396).
    An empty one means that nothing has changed."""
    if not isinstance(old, dict) or not isinstance(new, dict):
        return new
    changes: dict[str, object] = {name: None for name in old if name not in new and old[name] is not None}
    for name, value in new.items():
        if name not in old:
            if value is not None:
                changes[name] = value
        elif old[name] != value:
            changes[name] = patch(old[name], value)
    return changes


def text(body: ActionBody, name: str) -> str:
    """A parameter that is a string. :raises BadRequest: it is missing, or has another type."""
    value = body.get(name)
    if not isinstance(value, str):
        raise BadRequest(f"{name} is {value!r}.", "It must be a string.")
    return value


def body_integer(body: ActionBody, name: str, default: int, limit: int = 1 << 63) -> int:
    """A parameter that is a whole number. :raises BadRequest: it is not an integer, or too large."""
    value = body.get(name)
    if value is None:
        return default
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        raise BadRequest(f"{name} is {value!r}.", "It must be an integer.")
    if value > limit:
        raise BadRequest(f"{name} is {value:,}.", "That is too large.")
    return value


class ActionOutcome(NamedTuple):
    """The result of an action, or of its dry run."""

    text: str
    command: str | None = None
    """The command that does the same; None if there is none."""
    changes: tuple[ChangedValue, ...] = ()
    warning: str | None = None
    offsets: Mapping[str, int] = {}
    """The offsets to which a preview has applied. Its confirmation gets them from `planned_offsets`."""
    identity: object = None
    """A JSON value that, like `changes`, must be the same at the confirmation."""
    deleted: int | None = 0
    """The records that an action deletes if it cannot be limited to `offsets`; None if the number is unknown."""
    affected: int | None = None
    """The jobs or records that an action changes, if they can be fewer than in its preview."""
    why_fewer: str = ""
    """A sentence about those of the preview that it has not changed."""
    caveat: str | None = None
    """The sentences that say what an action leaves out, or cannot guarantee."""

    def plan(self) -> ActionPlan:
        digest = sha256(json.dumps([self.changes, self.identity]).encode()).hexdigest()[:16]
        return {
            "digest": digest,
            "offsets": dict(self.offsets),
            "deleted": self.deleted,
            "affected": self.affected,
            "caveat": self.caveat,
        }

    def matches(self, confirmed: ActionBody) -> bool:
        """Whether this dry run does what a confirmed plan has shown."""
        shown = body_integer(confirmed, "deleted", -1)
        deletes_more = shown >= 0 and (self.deleted is None or self.deleted > DELETION_GROWTH * shown)
        plan = self.plan()
        is_same = (plan["digest"], plan["offsets"]) == (confirmed.get("digest"), confirmed.get("offsets"))
        return is_same and not deletes_more

    def describe_shortfall(self, confirmed: PlannedEffect) -> str | None:
        """Say what this result leaves undone, of its preview and of the whole selection; None if nothing."""
        missing = 0 if self.affected is None else confirmed.affected - self.affected
        sentences = []
        if missing > 0 and self.affected:
            verb = "was" if missing == 1 else "were"
            sentences = [
                f"Of the {confirmed.affected:,} in the preview, {missing:,} {verb} not changed.",
                self.why_fewer,
            ]
        elif missing > 0:
            sentences = ["Nothing that the preview has shown was changed.", self.why_fewer]
        return " ".join(filter(None, [*sentences, self.caveat or confirmed.caveat])) or None


class PlannedEffect(NamedTuple):
    """The extent of an action according to the preview that it confirms. See `ActionOutcome`."""

    affected: int
    caveat: str | None

    @classmethod
    def of(cls, plan: ActionBody) -> PlannedEffect:
        """:raises BadRequest: the plan is malformed."""
        return cls(body_integer(plan, "affected", 0), None if plan.get("caveat") is None else text(plan, "caveat"))


def planned_offsets(body: ActionBody) -> dict[str, int] | None:
    """The offsets of the preview that an action confirms; None without one. :raises BadRequest: they are malformed."""
    if (plan := body.get("plan")) is None:
        return None
    if not isinstance(plan, dict) or not isinstance(offsets := plan.get("offsets"), dict):
        raise BadRequest(f"plan is {plan!r:.100}.", "It must be the `plan` of a preview.")
    return {name: body_integer(offsets, name, 0, 1 << 62) for name in offsets}
