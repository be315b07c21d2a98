"""A world whose users compete for IDs and versions while partitions are added, as in storms."""

from nebula.errors.client import ClientError
from nebula.testing.history.appends import RecordedAppends
from nebula.testing.storm.event_work import TOPIC, append_event, create_event_topic, judge_events
from nebula.testing.storm.operations import create_kept
from tests.support.simulator.cluster.operator import Operator
from tests.support.simulator.cluster.users import GIVEN_UP_S, User
from tests.support.simulator.cluster.world import WholeWorld

APPENDERS = 5
PAUSE_S = 0.02


class EventWorld(WholeWorld):
    """All faults of a `WholeWorld` meet the appends."""

    def __init__(self, seed: int, seconds: float = 4.0) -> None:
        super().__init__(seed, seconds)
        self.appends = RecordedAppends(TOPIC)
        self.records = []
        """The topic's records, once they are judged."""

    def _begin_users(self) -> None:
        operator = Operator(self, "operator")
        for step in create_kept(operator, self.rng), create_event_topic(operator.client):
            operator.begin(step)
            self.wait("there is a topic", lambda: not operator.works)
        self.end = self.clock.now + self._seconds
        for number in range(APPENDERS):
            user = User(self, f"appender{number}", delivery_timeout=GIVEN_UP_S)
            user.begin(self._append(user))

    async def _append(self, user: User) -> None:
        while self.clock.now < self.end:
            try:
                async with await user.client.view(TOPIC, into=str) as view:
                    while self.clock.now < self.end:
                        await append_event(user.client, view, self.appends, self.rng)
                        await user.pause(self.rng.random() * PAUSE_S)
            except ClientError as error:
                self.note(f"{user.name} begins again: {type(error).__name__}")
                await user.pause(PAUSE_S)

    def judge(self) -> None:
        reader = User(self, "the last reader")
        reader.begin(self._read(reader))
        self.wait("the events are read", lambda: not reader.works, every=10)
        for wrong in judge_events(self.appends, self.records):
            self.fail(f"{wrong.rule}: {wrong.what}")
        super().judge()  # this raises the failure

    async def _read(self, reader: User) -> None:
        self.records = [record async for record in await reader.client.consume(TOPIC, until_end=True)]
