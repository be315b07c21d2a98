"""The frames of a peer's connection that wait for a time slice.

After a pause or a node's failure, the messages of thousands of Raft groups arrive at once, even in one frame.
"""

from collections import deque
from collections.abc import Callable

from nebula.broker.network.transport import FramedProtocol
from nebula.broker.process.turns import SlicedQueue

FIRST_MESSAGE = 1
"""The position of a frame's first message, behind its type."""


class WaitingFrames:
    """Handles the frames of one connection in order. While some wait, the connection is not read, and so it is not on
    the fast path either, where later messages could overtake them."""

    def __init__(
        self,
        connection: FramedProtocol,
        queue: SlicedQueue,
        handle: Callable[[memoryview, int], int],
        caught_up: Callable[[], None],
    ) -> None:
        """:param handle: handles a frame from a position on, at least one message, and returns the rest's position.
        :param caught_up: called whenever all frames are handled.
        """
        self._connection = connection
        self._queue = queue
        self._handle = handle
        self._caught_up = caught_up
        self._frames: deque[tuple[memoryview, int]] = deque()

    def received(self, frame: memoryview) -> None:
        """Handle a frame now, as far as the turn has time for it."""
        if self._frames:
            self._frames.append((frame, FIRST_MESSAGE))
            return
        at = FIRST_MESSAGE
        if not self._queue.must_wait():
            at = self._handle(frame, at)
            if at >= len(frame):
                return self._caught_up()
        self._frames.append((frame, at))
        self._connection.pause()
        self._queue.add(self._time_slice_granted)

    def clear(self) -> None:
        """Drop the frames, because the connection is closed."""
        self._frames.clear()

    def _time_slice_granted(self) -> None:
        if self._frames:
            self._connection.call_safely(self._continue)

    def _continue(self) -> None:
        while self._frames and self._connection.is_open:
            frame, at = self._frames.popleft()
            at = self._handle(frame, at)
            if at < len(frame):
                self._frames.appendleft((frame, at))
            if self._frames and self._queue.must_wait():
                return self._queue.add(self._time_slice_granted)
        self._connection.resume()
        self._caught_up()
