"""The schema registry and records by HTTP: requests go to whoever answers them, and answers back no quicker than the client reads."""

from __future__ import annotations

from importlib.resources import files
from typing import IO, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request
from twisted.web.static import Data

from nebula.http.api import CHALLENGE, PacedSender, queried, who
from nebula.http.source import AnswerCall, HttpCall, HttpReply
from nebula.model import NebulaError

PATHS = (b"topics", b"subjects", b"schemas", b"config", b"mode", b"compatibility", b"contexts", b"associations")
STALLED_S = 60.0
"""Seconds for which a client may read nothing of an answer before it loses its connection."""
AT_ONCE = 256 << 10
"""Bytes that are handed to the socket between two looks at whether it is full."""


class PacedAnswer(PacedSender):
    """Sends one reply."""

    def __init__(self, request: Request, reactor: IReactorTime) -> None:
        super().__init__(request)
        self._reactor = reactor

    async def send(self, reply: HttpReply) -> None:
        request, body = self._request, reply.body
        usual = {"content-type": reply.kind, "cache-control": "no-store", "x-content-type-options": "nosniff"}
        if not self._gone:
            request.setResponseCode(reply.status)
            for name, value in {**usual, **reply.headers}.items():
                request.setHeader(name, value)
            if reply.status == 401:
                request.setHeader(b"www-authenticate", CHALLENGE)
            request.registerProducer(self, True)
        if isinstance(body, bytes):
            request.setHeader(b"content-length", b"%d" % len(body))
            await self._write(body)
        else:
            try:
                async for piece in body:
                    await self._write(piece)
                    if self._gone or request.method == b"HEAD":
                        break
            finally:
                await body.aclose()
        if not self._gone:
            request.unregisterProducer()
            request.finish()

    async def _write(self, data: bytes) -> None:
        for at in range(0, max(1, len(data)), AT_ONCE):
            if not self._gone:
                self._request.write(data[at : at + AT_ONCE])
            if self._room is not None:
                timer = self._reactor.callLater(STALLED_S, self.cut)
                await self._room
                if timer.active():
                    timer.cancel()

    def cut(self) -> None:
        """End the connection at once."""
        if not self._gone and self._request.channel is not None:
            self._request.channel.forceAbortClient()
        self.stopProducing()


class RestLeaf(Resource):
    """Everything below PATHS."""

    isLeaf = True
    log = Logger()

    def __init__(self, answer: AnswerCall, reactor: IReactorTime) -> None:
        super().__init__()
        self._answer = answer
        self._reactor = reactor

    def mount(self, root: Resource) -> None:
        for name in PATHS:
            root.putChild(name, self)
        root.putChild(
            b"openapi.json", Data(files(__package__).joinpath("openapi.json").read_bytes(), "application/json")
        )

    def render(self, request: Request) -> int:
        path = [part.decode("utf-8", "replace") for part in (*(request.prepath or ()), *(request.postpath or ()))]
        headers = {
            name.decode("latin-1").lower(): values[-1].decode("latin-1")
            for name, values in request.requestHeaders.getAllRawHeaders()
        }
        method, body = request.method.decode().replace("HEAD", "GET"), cast(IO[bytes], request.content).read()
        call = HttpCall(method, path if path[-1] else path[:-1], queried(request), headers, body, who(request))
        Deferred.fromCoroutine(self._reply(call, PacedAnswer(request, self._reactor)))
        return NOT_DONE_YET

    async def _reply(self, call: HttpCall, answer: PacedAnswer) -> None:
        try:
            try:
                reply = await self._answer(call)
            except Exception:
                self.log.failure("{method} /{path} failed", method=call.method, path=call.path[0])
                reply = HttpReply(500, "application/json", b'{"error_code": 50001, "message": "Read the node\'s log."}')
            await answer.send(reply)
        except Exception as error:
            if not isinstance(error, NebulaError):
                self.log.failure("{method} /{path} failed", method=call.method, path=call.path[0])
            answer.cut()
