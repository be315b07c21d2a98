"""A Python function under construction: lines of source, the objects they refer to, and fresh names."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any


class FunctionSource:
    """Lines of one function's body. They contain only names and numbers from the schemas, never received bytes."""

    def __init__(self, signature: str) -> None:
        self._lines = [f"def made({signature}):"]
        self._depth = 1
        self._count = 0
        self.names: dict[str, Any] = {}
        """Objects the body refers to."""

    def line(self, text: str) -> None:
        """Add one line at the present depth."""
        self._lines.append("    " * self._depth + text)

    @contextmanager
    def block(self, head: str) -> Iterator[None]:
        """Indent the lines that are added in this block below `head:`."""
        self.line(head + ":")
        self._depth += 1
        yield
        self._depth -= 1

    def fresh(self) -> str:
        """The name of a new variable."""
        self._count += 1
        return f"v{self._count}"

    def constant(self, value: Any) -> str:
        """A name by which the function can use `value`."""
        self._count += 1
        name = f"k{self._count}"
        self.names[name] = value
        return name

    def text(self) -> str:
        return "\n".join(self._lines)

    def compile(self, name: str) -> Any:
        """Compile the source and return the function. `name` appears in tracebacks."""
        exec(compile(self.text(), f"<wire {name}>", "exec"), self.names)
        return self.names["made"]
