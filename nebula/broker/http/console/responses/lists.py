"""The fields common to all responses of the console API, and to all lists."""

from __future__ import annotations

from typing import Annotated, TypedDict


class PageNumbers(TypedDict):
    """A page of a list."""

    total: Annotated[int, "rows that you may see"]
    found: Annotated[int, "those that `q` leaves"]
    page: Annotated[int, "which page this is"]


class ResponseTime(TypedDict):
    """The fields of every response."""

    at: Annotated[float, "the moment that it is of"]
    last_event: Annotated[str, "the place in `/api/events` up to which it is true"]
