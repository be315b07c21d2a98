"""The thread that runs the core of a blocking or asyncio client, with its sockets and its clock.
Other threads submit calls and wait.

It needs no reactor, so these clients work in any program: a script, a thread pool, beside a running Twisted reactor.

A waiting caller never runs the core itself, although that would save two thread switches per call. Ctrl-C and signal
handlers, such as Celery's time limits, raise exceptions between any two statements, which would corrupt its state.
A caller may borrow a socket instead (`nebula.client.lent_socket`).
"""

import logging
import selectors
import socket
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable
from random import SystemRandom
from typing import TYPE_CHECKING, Any

from nebula.client.causes import cause
from nebula.client.core.connections.network import Address, Receiver
from nebula.client.core.loop import Loop, Promise
from nebula.client.lent_socket import LentSocket, would_block
from nebula.errors.client import (
    CancelledByCaller,
    ClientClosed,
    ConnectionLost,
    ConnectTimeout,
    MadeBeforeFork,
    TimedOut,
)
from nebula.model import Buffer
from nebula.platforms import acquire, send_chunks

if TYPE_CHECKING:
    import ssl

    from nebula.client.core.loop import LoopTimer

log = logging.getLogger("nebula.client")
RANDOM = SystemRandom()
"""The source of member IDs and jitter. A program may seed the shared generator, and a fork copies any other."""
MAX_SLEEP_S = 60.0
"""The maximum duration of one wait in the selector."""
OUTCOME_GRACE_S = 1.0
"""Seconds that a caller waits after its timeout to learn the outcome from the core."""


class GaveUp(TimedOut):
    """The waiting thread's timeout is over, and the core has given no reason."""


class IOThread:
    """The core's `Network` and `Environment`, and the way into the core for other threads."""

    def __init__(self, tls: ssl.SSLContext | None = None, on_start: Callable[[], object] = lambda: None) -> None:
        """`on_start` is called when the thread starts, which is with the first call."""
        self.loop = Loop(time.monotonic())
        self.loop.on_error, self.loop.new_lock = self._log_bug, threading.Lock
        self.selector: selectors.BaseSelector
        self.turn = threading.Lock()
        """Held during each loop iteration, so that its holder sees the core between iterations."""
        self._tls = tls
        self.secure = tls is not None
        self._on_start = on_start
        self.calls: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        """The submitted calls, with their arguments. Each is removed only after it has run."""
        self._wakeup_reader: socket.socket
        self._wakeup_writer: socket.socket
        self.read_buffer: memoryview
        """The buffer into which all connections receive. Allocating one of its size takes three system calls."""
        self.lent_sockets: set[socket.socket] = set()
        """The sockets that are not in the selector, because other threads use them."""
        self.short_loans: dict[SocketLink, float] = {}
        """The links whose borrowers read and write only while they hold `turn`, and until when each waits for input.
        The first loop iteration after that takes the link back."""
        self._wakeups: list[Callable[[], object]] = []
        self._sleeping = False
        self._stopping = self._ended = self._started = self._forked = False
        self._starting = threading.RLock()
        self._thread = threading.Thread(target=self._run, name="nebula-client", daemon=True)
        self.ident: int | None = None
        """The thread's identifier while it runs. Another thread may get the same one later."""

    def _start(self) -> None:
        with self._starting:
            if not self._started:
                self.selector = selectors.DefaultSelector()
                self._wakeup_reader, self._wakeup_writer = socket.socketpair()
                self._wakeup_reader.setblocking(False)
                self._wakeup_writer.setblocking(False)
                self.selector.register(self._wakeup_reader, selectors.EVENT_READ)
                self.read_buffer = memoryview(bytearray(MAX_READ_BYTES))
                self._thread.start()
                self._started = True
                self._on_start()

    # The core's `Network` and `Environment` interfaces.

    def connect(self, address: Address, receiver: Receiver, timeout_s: float) -> SocketLink:
        return SocketLink(self, address, receiver, timeout_s, self._tls)

    def wall_ms(self) -> int:
        return int(time.time() * 1000)

    def random(self) -> float:
        return RANDOM.random()

    def warn(self, text: str) -> None:
        log.warning("%s", text)

    def resolve(self, address: Address, on_result: Callable[[list[Any] | Exception], object]) -> None:
        look_up(address, lambda found: self.submit(on_result, found))

    # The interface for other threads.

    @property
    def started(self) -> bool:
        """Whether the thread has been started."""
        return self._started

    def submit(self, call: Callable[..., object], *args: Any) -> bool:
        """Run `call(*args)` in the I/O thread, soon. False: the thread has ended, and the call will not run.

        :raises MadeBeforeFork: the thread runs in the parent process.
        """
        if self._forked:
            raise MadeBeforeFork()
        if self._stopping and not self._started:
            return False
        self.calls.append((call, args))
        if not self._started:
            self._start()
        if self._sleeping:
            self._sleeping = False
            try:
                self._wakeup_writer.send(b"\0")
            except BlockingIOError, OSError:
                pass  # a full pipe wakes the thread too; if it is closed, the thread has ended
        return not self._ended

    def wait[T](self, begin: Callable[[], Promise[T]], timeout: float, give_up: Callable[[Promise[T]], object]) -> T:
        """Call `begin` in the I/O thread and wait for its promise.

        `give_up` is called with the promise when `timeout` seconds are over, or at Ctrl-C.
        If it settles the promise, that counts.

        :raises GaveUp: it has not settled it. :raises ClientClosed: the client was closed.
        """
        if threading.get_ident() == self.ident:
            raise RuntimeError(
                "a blocking call from the client's own thread would deadlock. "
                "Make it outside the callback, or instead of a listener use on_assign or on_revoke"
            )
        done = threading.Lock()
        done.acquire()
        started: list[Promise[T]] = []
        if self._stopping or not self.submit(self.start_call, begin, started, done.release):
            raise ClientClosed()
        try:
            settled = acquire(done, timeout)
        except BaseException:  # Ctrl-C
            self.submit(_give_up, started, give_up, True)
            raise
        if settled:
            return started[0].value()
        if not self._thread.is_alive():
            raise ClientClosed()
        self.submit(_give_up, started, give_up, False)
        if done.acquire(timeout=OUTCOME_GRACE_S) and not isinstance(started[0].error, CancelledByCaller):
            return started[0].value()
        raise GaveUp(f"no response within {timeout:g} s")

    def stop(self) -> None:
        """End the thread once all submitted calls have run. Callers that still wait then get `ClientClosed`."""
        if not self._stopping:
            self._stopping = True
            if self._started:
                self.submit(lambda: None)  # wakes the thread
                if threading.current_thread() is not self._thread:
                    self._thread.join(5)

    def leave_to_parent(self) -> list[tuple[Callable[..., object], tuple[Any, ...]]]:
        """Detach from the parent's thread and connections, in the child after a fork.

        The sockets are closed without being shut down or unregistered, because the selector is shared with the parent.
        Returns the calls that were submitted and had not run yet; the parent runs them.
        """
        self._forked, self.ident = True, None
        if self._started and (keys := self.selector.get_map()) is not None:  # None once the thread has ended
            for key in list(keys.values()):
                key.fileobj.close()  # type: ignore[union-attr]  # all are sockets
            for lent in self.lent_sockets:
                lent.close()
            self._wakeup_writer.close()
            self.selector.close()
        return list(self.calls)

    # The thread itself.

    def start_call[T](
        self, begin: Callable[[], Promise[T]], started: list[Promise[T]], wake: Callable[[], object]
    ) -> None:
        """Append the promise of `begin` to `started`, and call `wake` after the loop iteration that settles it.

        A caller that was woken earlier would go back to sleep until this thread releases the GIL.
        """
        promise = self.loop.promised(begin)
        started.append(promise)
        self.loop.add_call(promise, lambda _settled: self._wakeups.append(wake))

    def _run(self) -> None:
        self.ident = threading.get_ident()
        try:
            while not self._stopping or self.calls:
                self._turn()
            self._ended = True
            self.calls.append((self.loop.stop, ()))  # after the calls that were submitted before `_ended` was set
            self._turn()
        finally:
            self._ended, self.ident = True, None
            self.selector.close()
            self._wakeup_reader.close()
            self._wakeup_writer.close()

    def _turn(self) -> None:
        loop, calls = self.loop, self.calls
        self._sleeping = True
        with self.turn:  # a borrower may set a timer
            due = loop.next_time()
        wait = MAX_SLEEP_S if due is None else due - time.monotonic()
        if wait > MAX_SLEEP_S:
            wait = MAX_SLEEP_S
        events = self.selector.select(0 if calls else wait)
        self._sleeping = is_woken = False
        with self.turn:
            loop.now = time.monotonic()
            try:
                if self.short_loans:
                    self._end_short_loans()
                for key, mask in events:
                    if key.data is None:
                        is_woken = True
                    else:
                        key.data(mask)
                count = len(calls)
                while count:
                    count -= 1
                    call, args = calls[0]
                    try:
                        call(*args)
                    finally:
                        calls.popleft()
                loop.run(time.monotonic())
                if is_woken:  # only now, so that it does not delay the requests
                    self._wakeup_reader.recv(256)
            except Exception as error:
                self._log_bug(error)
        if self._wakeups:
            for wake in self._wakeups:
                wake()
            self._wakeups.clear()

    def _end_short_loans(self) -> None:
        for link, until in self.short_loans.copy().items():
            if until <= self.loop.now:
                del self.short_loans[link]
                link.take_back()

    def _log_bug(self, error: BaseException) -> None:
        log.error("a bug in the client: %s", error, exc_info=error)


def _give_up[T](started: list[Promise[T]], give_up: Callable[[Promise[T]], object], is_caller_gone: bool) -> None:
    for promise in started:
        if is_caller_gone or not promise.done:
            give_up(promise)


# The core's connections in the blocking client: non-blocking sockets with a selector, with or without TLS.

MAX_READ_BYTES = 256 << 10
"""The maximum size of one read: a batch or two, and small enough to be fair to other connections."""
READABLE, WRITABLE = selectors.EVENT_READ, selectors.EVENT_WRITE


class SocketLink:
    """Connects to a host, then sends and receives. Runs in the I/O thread only."""

    def __init__(
        self, thread: IOThread, address: Address, receiver: Receiver, timeout_s: float, tls: ssl.SSLContext | None
    ) -> None:
        self._thread = thread
        self._address = address
        self._receiver = receiver
        self._tls = tls
        self._dialer: Dialer | None = None
        self._socket: socket.socket | None = None
        self._lent: LentSocket | None = None
        self._last_lent: Callable[[], LentSocket | None] = lambda: None
        """A weak reference. A blocked event loop may still watch the descriptor after a short loan has ended."""
        self._handshaking = False
        self._out: deque[Buffer] = deque()
        self._mask = 0
        self._call: Any = None
        """The function that is registered with the selector for `_mask`."""
        self._closed = False
        self._timer = thread.loop.at(thread.loop.now + timeout_s, self._on_connect_timeout)
        thread.resolve(address, self._resolved)

    # Connecting.

    def _resolved(self, found: list[Any] | Exception) -> None:
        if self._closed:
            return
        if isinstance(found, Exception):
            self._end(found)
        else:
            self._dialer = Dialer(self._thread, found, self._dialled)

    def _dialled(self, connected: socket.socket | OSError) -> None:
        if isinstance(connected, OSError):
            self._end(connected)
            return
        self._socket = connected
        if self._tls is None:
            self._open()
            return
        self._socket = self._tls.wrap_socket(
            connected, server_hostname=self._address.host, do_handshake_on_connect=False
        )
        self._handshaking = True
        self._handshake(0)

    def _handshake(self, _mask: int) -> None:
        if self._socket is None:
            return
        import ssl

        try:
            self._socket.do_handshake()  # type: ignore[attr-defined]  # it was wrapped above
        except ssl.SSLWantReadError:
            self._watch(READABLE, self._handshake)
        except ssl.SSLWantWriteError:
            self._watch(WRITABLE, self._handshake)
        except OSError as error:
            self._end(error)
        else:
            self._handshaking = False
            self._open()

    def _open(self) -> None:
        self._timer.cancel()
        self._watch(READABLE, self._ready)
        self._receiver.opened()

    def _on_connect_timeout(self) -> None:
        self._end(ConnectTimeout(f"{self._address} did not accept the connection in time"))

    # Reading and writing.

    def _ready(self, mask: int) -> None:
        if mask & WRITABLE and not self._closed:
            self._flush()
        if mask & READABLE and not self._closed and self._lent is None:  # it may have been lent since the event
            self._read()

    def _read(self) -> None:
        assert self._socket is not None
        buffer = self._thread.read_buffer
        try:
            # TLS returns one record of up to 16 kB, so it holds back no decrypted bytes that the selector cannot see.
            size = self._socket.recv_into(buffer)
        except OSError as error:
            if not would_block(error):
                self._end(error)
            return
        if size:
            self._receiver.received(buffer[:size])
        else:
            self._end(ConnectionLost(f"{self._address} closed the connection"))

    def write(self, chunks: list[Buffer]) -> None:
        if self._closed:
            return
        idle = not self._out
        self._out.extend(filter(None, chunks))
        if idle:
            self._flush()

    def _flush(self) -> None:
        assert self._socket is not None
        out = self._out
        try:
            while out:
                is_gathered = len(out) > 1 and self._tls is None
                sent = send_chunks(self._socket, out) if is_gathered else self._socket.send(out[0])
                while out and sent >= len(out[0]):
                    sent -= len(out.popleft())
                if sent:
                    out[0] = memoryview(out[0])[sent:]
        except OSError as error:
            if not would_block(error):
                self._thread.loop.soon(self._end, error)
                return
        if out or self._mask & WRITABLE:
            self._watch(READABLE | (WRITABLE if out else 0), self._ready)

    # Lending the socket. Any thread that holds `IOThread.turn` may call these.

    def lend(self) -> LentSocket:
        """Stop watching the socket of an idle connection. Until `take_back`, only a short loan allows `write`."""
        assert self._socket is not None
        if self._lent is None:
            self._unwatch()
            self._lent = LentSocket(self._socket)
            if self in self._thread.short_loans:
                self._last_lent = weakref.ref(self._lent)
            self._thread.lent_sockets.add(self._socket)
        return self._lent

    def read_lent(self) -> None:
        """Pass what has arrived to the receiver, unless the link was closed or taken back."""
        if self._lent is not None:
            self._read()

    def take_back(self, received: bytes = b"") -> None:
        """Continue where the borrower has stopped. `received` are the bytes that it has read and not handled."""
        lent, self._lent = self._lent, None
        if lent is None or self._socket is None:
            return
        self._thread.lent_sockets.discard(self._socket)
        self._watch(READABLE, self._ready)
        if lent.error is not None:
            self._end(lent.error)
        elif lent.unsent:
            self.write([lent.unsent])
        elif received:
            self._receiver.received(received)
        else:
            self._read()  # so that no request is sent to a node that has closed the connection meanwhile

    # Ending.

    def close(self) -> None:
        self._closed = True
        self._timer.cancel()
        self._out.clear()
        if self._dialer is not None:
            self._dialer.stop()
        self._drop()

    def _end(self, error: Exception) -> None:
        if not self._closed:
            handshaking = self._handshaking
            self.close()
            self._receiver.lost(cause(error, self._address, handshaking))

    def _drop(self) -> None:
        if self._socket is not None:
            self._unwatch()
            if (lent := self._lent or self._last_lent()) is None:
                self._socket.close()
            else:
                self._thread.lent_sockets.discard(self._socket)
                lent.shut_down()
            self._socket = self._lent = None

    def _watch(self, mask: int, call: Any) -> None:
        assert self._socket is not None
        if self._mask == 0:
            self._thread.selector.register(self._socket, mask, call)
        elif self._mask != mask or self._call != call:
            self._thread.selector.modify(self._socket, mask, call)
        self._mask, self._call = mask, call

    def _unwatch(self) -> None:
        if self._mask and self._socket is not None:
            self._thread.selector.unregister(self._socket)
            self._mask = 0


def look_up(address: Address, on_result: Any) -> None:
    """Look up a host and call `on_result` with its addresses.
    A name is looked up in a thread of its own, because that may take seconds."""
    flags = socket.AI_NUMERICHOST
    try:
        on_result(socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM, flags=flags))
        return
    except OSError, UnicodeError:
        pass

    def ask() -> None:
        try:
            on_result(socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM))
        except UnicodeError:
            on_result(socket.gaierror(socket.EAI_NONAME, "invalid host name"))
        except OSError as error:
            on_result(error)

    try:
        threading.Thread(target=ask, name="nebula-client-lookup", daemon=True).start()
    except RuntimeError:  # the program ends, and no thread can begin any more
        ask()


STAGGER_S = 0.25
"""How long one address may be silent before the next is tried beside it:
longer than a connection across an ocean takes."""


class Dialer:
    """Connects to the first of a host's addresses that responds.
    They are tried concurrently, as browsers do (RFC 8305).

    Begins with the first address, and starts the next after `STAGGER_S`, or at once when one refuses.
    Runs in the I/O thread.
    """

    def __init__(
        self, thread: IOThread, addresses: list[Any], done: Callable[[socket.socket | OSError], object]
    ) -> None:
        """`addresses` are those of `getaddrinfo`; `done` gets the connected socket,
        or the last error if none could be reached."""
        self._thread = thread
        self._untried = list(addresses)
        self._done = done
        self._connecting: list[socket.socket] = []
        self._timer: LoopTimer | None = None
        self._error = OSError("it could not be resolved")
        self._next()

    def _next(self) -> None:
        """Try one more address."""
        if self._timer is not None:
            self._timer.cancel()
        while self._untried:
            family, kind, protocol, _name, where = self._untried.pop(0)
            try:
                trying = socket.socket(family, kind, protocol)
            except OSError as error:  # for example, this machine has no IPv6
                self._error = error
                continue
            trying.setblocking(False)
            try:
                trying.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                trying.connect(where)
            except BlockingIOError:
                pass
            except OSError as error:
                trying.close()
                self._error = error
                continue
            self._connecting.append(trying)
            self._thread.selector.register(trying, selectors.EVENT_WRITE, lambda _mask: self._answered(trying))
            if self._untried:
                self._timer = self._thread.loop.at(self._thread.loop.now + STAGGER_S, self._next)
            return
        if not self._connecting:
            self._done(self._error)

    def _answered(self, trying: socket.socket) -> None:
        if trying not in self._connecting:
            return  # another was faster, and the selector saw both
        self._connecting.remove(trying)
        self._thread.selector.unregister(trying)
        number = trying.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if number:
            trying.close()
            self._error = OSError(number, "connect")
            self._next()
            return
        self.stop()
        self._done(trying)

    def stop(self) -> None:
        """Cancel the remaining connection attempts."""
        if self._timer is not None:
            self._timer.cancel()
        self._untried = []
        for trying in self._connecting:
            self._thread.selector.unregister(trying)
            trying.close()
        self._connecting = []
