"""Programs inside the nodes that write a key twice, by each of the ways in which a node asks a leader to write.

A node repeats its first write until that is confirmed, and then makes the second.
A late copy of the first must not undo it.
"""

from itertools import count

from twisted.internet.defer import Deferred, TimeoutError

from nebula.broker.admin.console_users import http_caller
from nebula.broker.admin.source import HttpCall
from nebula.broker.kafka.connection import ANONYMOUS
from nebula.broker.process.clock import pause
from nebula.client.core.membership.commits import CommittedOffset
from nebula.cluster.commands import EditConfigs
from nebula.model import NebulaError, TopicPartition
from nebula.schemas.api import RegistryRequest
from tests.support.simulator.cluster.machine import EPOCH_S
from tests.support.simulator.cluster.users import User

TOPIC, SCHEDULED = "registers", "scheduled"
CONFIG = "consumer.session.timeout.ms"
OLD, NEW = 10_000, 20_000
CALLER = http_caller(ANONYMOUS, "127.0.0.1")


async def configure(node, key, value):
    result = await node.view.submit(EditConfigs("group", key, ((CONFIG, "set", str(value)),)))
    assert "error" not in result, result


async def publish(node, key, value):
    await node.publish(TOPIC, key, str(value))


async def post(node, key, value):
    request = HttpCall("POST", ["topics", TOPIC, "records"], {"key": [key]}, {}, b"%d" % value, ("", "127.0.0.1"))
    reply = await node.rest.answer(request)
    if reply.status != 200:
        raise NebulaError(reply.body)


async def set_alias(node, key, value):
    await node.rest.registry.answer(RegistryRequest("PUT", ["config", key], {}, f'{{"alias": "{value}"}}'), CALLER)


async def reset_group(node, key, value):
    offsets = {TopicPartition(TOPIC, 0): CommittedOffset(value)}
    await node.console.clients.run(CALLER, lambda core, deadline: core.groups.commit_offsets(key, offsets, deadline))


WRITES = configure, publish, post, set_alias, reset_group


class Overwriters(User):
    """Starts the programs, schedules records, and reads everything back."""

    def __init__(self, cluster):
        super().__init__(cluster, "overwriters")
        self._keys = (f"key{number}" for number in count())
        self._confirmed = {}
        """The function that has written each key whose second write is confirmed."""
        self._scheduled = []
        self._running = {}
        """The node in which each program runs, by the member's name and the function."""

    async def prepare(self):
        for topic in (TOPIC, SCHEDULED):
            await self.client.create_topic(topic, 1, 3)

    async def work(self):
        """Keep one program of each kind running in two of the nodes."""
        members = self.rng.sample(list(self.cluster.members.values()), 2)
        while self.cluster.clock.now < self.cluster.end:
            for member in members:
                if member.runs and member.node.view.caught_up and member.node.view.topic(SCHEDULED):
                    for write in WRITES:
                        self.start(member, write)
            await self.pause(self.rng.uniform(0.2, 0.8))

    def start(self, member, write):
        """Write the next key in a member's node, unless that is still writing the previous one."""
        node, program = member.node, (member.name, write)
        if self._running.get(program) is node:
            return
        self._running[program] = node

        def begin():
            done = Deferred.fromCoroutine(self._overwrite(node, write, next(self._keys)))
            done.addErrback(lambda failure: self.cluster.fail(f"{write.__name__}: {failure.getTraceback()}"))
            done.addCallback(lambda _none: self._running.pop(program, None))

        member.machine.process.later(0.0, begin)

    def is_idle(self):
        return not self._running

    async def _overwrite(self, node, write, key):
        values = [OLD, NEW]
        while values:
            try:
                await write(node, key, values[0])
                del values[0]
            except NebulaError, TimeoutError:
                await pause(node.clock, 0.1)
        self._confirmed[key] = write

    async def schedule(self):
        while self.cluster.clock.now < self.cluster.end:
            key = next(self._keys)
            await self.client.publish(SCHEDULED, key, "", at=EPOCH_S + self.cluster.clock.now + 0.3, timeout=90.0)
            self._scheduled.append(key)
            await self.pause(self.rng.uniform(0.2, 0.8))

    async def follow(self, reader):
        """Read from the replica in a user's rack."""
        async with await reader.client.consume(TOPIC) as records:
            while self.cluster.clock.now < self.cluster.end:
                await records.poll(timeout=0.5)

    async def inspect(self):
        confirmed = dict(self._confirmed)
        published = {record.key.decode(): int(record.value) for record in await self._records(TOPIC)}
        for key, write in confirmed.items():
            value = published.get(key) if write in (publish, post) else await self._read(write, key)
            if value != NEW:
                self.cluster.fail(f"undone: {write.__name__} has set {key} to {NEW}, but it is {value}")
        while self._scheduled and (await self.client.schedules(SCHEDULED))[0].pending != 0:
            await self.pause(0.5)
        delivered = [record.key.decode() for record in await self._records(SCHEDULED)]
        if sorted(delivered) != sorted(self._scheduled):
            self.cluster.fail(f"the scheduled records are {self._scheduled}, but {delivered} were delivered")

    async def _records(self, topic):
        async with await self.client.consume(topic, until_end=True) as records:
            return [record async for record in records]

    async def _read(self, write, key):
        if write is reset_group:
            return (await self.client.group_offsets(key)).get(TopicPartition(TOPIC, 0))
        node = next(member.node for member in self.cluster.members.values() if member.runs)
        if write is configure:
            return int(node.view.state.group_configs[key][CONFIG])
        return int(node.broker.schemas.store.settings["CONFIG", key]["alias"])
