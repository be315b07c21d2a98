"""The Twisted client on the real reactor while the system's clock is set back."""

import time

from twisted.internet.defer import Deferred
from twisted.trial.unittest import TestCase

from nebula.client.deferred import Client
from tests.client.server import Server

TIER = "gate"


class ClockTests(TestCase):
    """Twisted's reactors take the time from `time.time`."""

    timeout = 120

    def test_set_back(self) -> Deferred[None]:
        """If this failed, after NTP or a resumed machine has set the clock back by an hour, heartbeats and timeouts
        would stop for an hour."""
        from twisted.internet import reactor

        server = Server()
        self.addCleanup(server.close)

        async def program() -> None:
            client = Client(reactor, *server.address)
            records = await client.consume("stars")
            started_at, waiting = time.monotonic(), records.poll(timeout=1.0)
            self.patch(reactor, "seconds", lambda: time.time() - 3600.0)
            self.assertEqual(await waiting, [], "a timer from before the change")
            self.assertEqual(await records.poll(timeout=0.2), [], "one from after it")
            self.assertLess(time.monotonic() - started_at, 100.0)
            await client.close()

        return Deferred.fromCoroutine(program())
