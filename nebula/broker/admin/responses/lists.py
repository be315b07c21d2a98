"""The fields common to all responses of the console API, and to all lists."""

from typing import Annotated, TypedDict


class PageNumbers(TypedDict):
    """A page of a list."""

    total: Annotated[int, "the number of rows that you may see"]
    found: Annotated[int, "the number of rows that match `q`"]
    page: Annotated[int, "the number of this page"]


class ResponseTime(TypedDict):
    """The fields of every response."""

    at: Annotated[float, "the time that the response describes"]
    last_event: Annotated[str, "the position in `/api/events` up to which the response is current"]
