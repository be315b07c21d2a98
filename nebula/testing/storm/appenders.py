"""The programs of a storm that publish the same IDs, and append to the same keys."""

import logging
from collections.abc import Callable
from random import Random
from threading import Event, Thread

from nebula.client import NebulaClient
from nebula.errors.client import ClientError
from nebula.testing.history.appends import RecordedAppends
from nebula.testing.history.judge import Violation
from nebula.testing.storm.awaited import AwaitedClient, finished
from nebula.testing.storm.event_work import TOPIC, append_event, create_event_topic, judge_events
from nebula.testing.storm.producers import DELIVERY_S
from nebula.testing.storm.world import StormContext

PAUSE_S = 0.3
"""The longest pause between two calls of a program."""
log = logging.getLogger(__name__)


class StormAppenders:
    """Threads that compete for IDs and versions, each with its own client and view."""

    def __init__(self, count: int, bootstrap: str, rng: Callable[[str], Random]) -> None:
        self.appends = RecordedAppends(TOPIC)
        self._bootstrap = bootstrap
        self._stop = Event()
        names = [f"appender {number}" for number in range(count)]
        self._threads = [Thread(target=self._append, args=(rng(name),), name=name, daemon=True) for name in names]

    def begin(self, world: StormContext) -> None:
        """Create the topic, and append to it from now on."""
        finished(create_event_topic(world.admin))
        for thread in self._threads:
            thread.start()

    def _append(self, rng: Random) -> None:
        with NebulaClient.at(self._bootstrap, delivery_timeout=DELIVERY_S) as client:
            while not self._stop.wait(rng.random() * PAUSE_S):
                try:
                    with client.view(TOPIC, into=str) as view:
                        while not self._stop.wait(rng.random() * PAUSE_S):
                            finished(append_event(AwaitedClient(client), view, self.appends, rng))
                except ClientError as error:
                    log.warning("an appender begins again: %s", error)

    def rest(self) -> list[Violation]:
        """Stop appending. Return a violation for each thread that hangs."""
        self._stop.set()
        for thread in self._threads:
            thread.join(DELIVERY_S + 60)
        return [Violation("program hangs", each.name, "it did not end") for each in self._threads if each.is_alive()]

    def judge(self, world: StormContext) -> list[Violation]:
        """Read the topic, and return the violations."""
        world.timeline.note(f"{len(self.appends.calls)} appends with IDs and versions are checked")
        with world.client.consume(TOPIC, until_end=True) as records:
            return judge_events(self.appends, records)
