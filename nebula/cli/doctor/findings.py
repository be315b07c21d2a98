"""The result of one check of `nebula doctor`."""

from collections.abc import Callable
from typing import Literal, NamedTuple

FindingStatus = Literal["ok", "warn", "bad", "unknown"]
"""`warn` means that the cluster works, but needs attention."""


class Finding(NamedTuple):
    """The result of one check."""

    status: FindingStatus
    check: str
    """The name of the check, or the kind of health problem."""
    node: str | None
    text: str
    do: str | None = None
    """The recommended action."""
    includes: tuple[Finding, ...] = ()
    """The findings that a verdict states too, so that the summary omits them."""

    def with_texts(self, convert: Callable[[str], str]) -> Finding:
        """Return a copy with all texts converted."""
        includes = tuple(each.with_texts(convert) for each in self.includes)
        return self._replace(text=convert(self.text), do=self.do and convert(self.do), includes=includes)

    def as_json(self) -> dict[str, str | None]:
        return {"status": self.status, "check": self.check, "node": self.node, "text": self.text, "do": self.do}
