"""The fields common to all responses of the console API, and to all lists."""

from typing import Annotated, Any, TypedDict

LIST: dict[str, Any] = {
    "q": "only names that contain this text",
    "sort": "sort by this field; prefix it with `-` for descending order",
    "page": "the page number",
    "rows": "rows per page: 30 by default, at most 500",
}
"""The parameters of all lists."""


class PageNumbers(TypedDict):
    """A page of a list."""

    total: Annotated[int, "the number of rows that you may see"]
    found: Annotated[int, "the number of rows that match `q`"]
    page: Annotated[int, "the number of this page"]


class ResponseTime(TypedDict):
    """The fields of every response."""

    at: Annotated[float, "the time that the response describes"]
    last_event: Annotated[str, "the position in `/api/events` up to which the response is current"]
