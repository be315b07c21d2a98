"""Lets a queue's lone handler send NextJobs and read the response itself, which saves two thread switches for each job.

The request is the core's in every other respect. The handler runs the core's code only while it holds `IOThread.turn`,
and does not hold that while it waits. Unless it gets a job within `WAIT_MS`, the I/O thread continues from there.
"""

from time import monotonic
from typing import cast

from nebula.client.core.jobs.queue.acknowledgements import QueueJob
from nebula.client.core.jobs.queue.next_jobs import NextJobsSender
from nebula.client.core.jobs.queue.source import QueueSource
from nebula.client.core.jobs.source import JobSource
from nebula.client.host import ClientHost
from nebula.client.iothread import SocketLink
from nebula.client.lent_socket import can_lend
from nebula.client.session import ClientSession

WAIT_MS = 20
"""How long the handler waits on the socket. It is enough for a response that waits for a replicated write."""


class DirectFetcher:
    """The requests of one handler of the blocking client or the asyncio client."""

    def __init__(self, host: ClientSession, source: QueueSource) -> None:
        self._host, self._thread, self._source = host, host.thread, source

    @classmethod
    def of(cls, host: ClientHost, source: JobSource) -> DirectFetcher | None:
        """The fetcher for a worker; None if only the core may fetch its jobs."""
        if not (isinstance(host, ClientSession) and isinstance(source, QueueSource) and can_lend()):
            return None
        return cls(host, source) if source.options.concurrency == 1 and not source.options.prefetch else None

    async def next_job(self) -> QueueJob | None:
        """Exchange the job that has just finished for the next one, and take that. None: wait for the core."""
        thread, source, loop = self._thread, self._source, self._thread.loop
        sender = None
        is_waiting = False
        try:
            with thread.turn:
                loop.now = monotonic()
                if (sender := source.direct_sender()) is None:
                    return None
                link = cast("SocketLink", sender.connection.link)
                thread.short_loans[link] = deadline = loop.now + WAIT_MS / 1000
                lent = link.lend()
                is_waiting = source.send_next(sender)
            while is_waiting:
                has_input = await self._host.has_input(lent, WAIT_MS)
                is_waiting = False
                with thread.turn:
                    loop.now, sender.is_handler_reading = monotonic(), True
                    link.read_lent()
                    sender.is_handler_reading = False
                    is_waiting = sender.is_in_flight and has_input and loop.now < deadline
        except BaseException as error:
            # A cancelled wait is harmless. But on asyncio's thread, a signal handler can raise at any other point too.
            if not is_waiting or isinstance(error, Exception):
                thread.submit(self._abort, sender, error)
            raise
        thread.short_loans[link] = 0.0
        if (job := source.take()) is None or loop.has_calls:
            source.flush()
        return job

    def _abort(self, sender: NextJobsSender | None, error: BaseException) -> None:
        """Stop the worker, and end the session, whose state is unknown."""
        self._source.stop(error)
        if sender is not None:
            sender.abort()
