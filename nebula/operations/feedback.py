"""The interface through which a procedure reports its progress."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext

from nebula.errors.client import ClientError


class Feedback:
    """Receives the notes and the progress of a procedure. This class discards them, and subclasses display them."""

    def note(self, text: str) -> None:
        """Receive one line for the user."""

    def note_left_out(self, subject: str, error: ClientError) -> None:
        """Receive the reason why the result lacks `subject`."""

    def note_if_slow(self, text: str) -> AbstractContextManager[object]:
        """Return a context manager that notes `text` if its block takes several seconds."""
        return nullcontext()

    def has_progress_bar(self) -> bool:
        """Return whether `progress` displays anything. If not, a long procedure reports its progress in notes."""
        return False

    def progress(self, label: str, total: int, unit: str) -> AbstractContextManager[Callable[[int], None]]:
        """Return a context manager whose block gets a function to call with the number of units just completed."""
        return nullcontext(lambda _count: None)

    @contextmanager
    def leaving_out(self, subject: str) -> Iterator[None]:
        """Continue after a block whose request has failed, and note that the result lacks `subject`."""
        try:
            yield
        except ClientError as error:
            self.note_left_out(subject, error)
