"""The transport with real kombu connections, over a client that keeps its topics in memory and has no thread."""

from collections import defaultdict
from contextlib import nullcontext
from threading import Lock
from types import SimpleNamespace

from kombu import Connection, Exchange, Queue
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock, deferLater
from twisted.trial.unittest import SynchronousTestCase

from nebula.celery import bindings, messages, namespace, options, revocation, topics, transport
from nebula.client import Message
from nebula.client.core.jobs.backlog import Backlog
from nebula.client.core.jobs.job import FetchedJob, JobOutcome, JobState
from nebula.client.core.jobs.queue.member import ShareGroupConsumer
from nebula.client.core.jobs.queue.source import QueueSource
from nebula.errors.client import InvalidGroup, OffsetOutOfRange
from nebula.records.schedules import schedule_topic
from nebula.testing.storm.awaited import finished
from tests.testing.manual_time import ManualTime


def failing(error):
    """A function that raises `error`."""

    def fail(*_arguments, **_options):
        raise error

    return fail


class BackgroundTask:
    def __init__(self, coroutine):
        self.error = None
        running = Deferred.fromCoroutine(coroutine).addErrback(lambda failure: setattr(self, "error", failure.value))
        self.then, self.cancel = running.addCallback, running.cancel


class MemoryFeed(QueueSource):
    """A member of a share group. It acquires all records at once, and gets none again."""

    def __init__(self):
        self.backlog, self.consumer, self.fetcher = Backlog(Lock()), object.__new__(ShareGroupConsumer), self
        self.error, self.has_locks, self.is_stopped, self.has_left = None, True, False, False
        self.on_delivery = lambda _items: None
        self.take = self.backlog.take
        self.acknowledgements, self.end = [], Deferred()

    def acquire(self, record):
        items = [FetchedJob(record, None, None)]
        self.backlog.add(items)
        self.on_delivery(items)

    def start(self, job, _now):
        if self.has_locks:
            job.state = JobState.RUNNING
        return self.has_locks

    def pump_soon(self):
        words = {JobOutcome.FINISHED: "accept", JobOutcome.REJECTED: "reject", JobOutcome.RELEASED: "requeue"}
        while self.backlog.settled:
            job = self.backlog.settled.popleft()
            self.acknowledgements.append((job.record.offset, words.get(job.outcome, "return")))

    flush = pump_soon

    def stop(self):
        self.is_stopped = True

    async def ended(self):
        self.has_left = self.is_stopped
        if not self.is_stopped:
            await self.end


class MemoryConsumer:
    def __init__(self, client, topic, position):
        self._client, self._topic, self._position = client, topic, position

    @property
    def at_end(self):
        return self._position == len(self._client.logs[self._topic])

    async def records(self, count, *_options):
        while self.at_end:
            self._client.waiting.append(Deferred())
            await self._client.waiting[-1]
        low, high = self._client.offsets(self._topic)[0]
        if not low <= self._position <= high:
            raise OffsetOutOfRange(low=low, high=high)
        records = self._client.logs[self._topic][self._position : self._position + count]
        self._position += len(records)
        return records

    def close(self):
        pass


class MemoryClient:
    """The calls that the transport makes on a client and its core. Each topic has one partition."""

    def __init__(self, time):
        self._time, self.timers, self.waiting = time, Clock(), []
        self.logs, self.starts = defaultdict(list), defaultdict(int)
        self.configs, self.lags, self.feeds = {}, {}, {}
        self.published = []
        """The options of each call of `publish`."""
        loop = SimpleNamespace(now=0, at=self.timers.callLater, background=BackgroundTask, spawn=BackgroundTask)
        loop.sleep = lambda seconds: deferLater(self.timers, seconds)
        self._core = SimpleNamespace(
            loop=loop,
            cluster=SimpleNamespace(
                metadata=SimpleNamespace(partitions=self.configs.get),
                missing_topics=lambda names, _deadline: succeed([name for name in names if name not in self.logs]),
            ),
            admin=SimpleNamespace(create=self._create),
            settings=SimpleNamespace(timeout=30),
            deadline=lambda _timeout: 30,
            consumer=lambda names, _deadline, how: succeed(MemoryConsumer(self, names[0], how.start)),
            job_source=self._feed,
        )
        self._host = SimpleNamespace(core=self._core, now=time.time, schedule=lambda act, *arguments: act(*arguments))
        self._host.live = self._host

    def _call(self, begin, _timeout):
        async def call():
            return await begin(30)

        return finished(call())

    async def _create(self, topic, _deadline, partitions, configs):
        assert partitions == 1 and topic not in self.logs
        self.logs[topic], self.configs[topic] = [], configs

    async def _feed(self, names, _deadline, how, _options):
        assert ([how.group], how.protocol) == (names, "share")
        feed = self.feeds[how.group] = MemoryFeed()
        for record in self.logs[how.group]:
            feed.acquire(record)
        return feed

    def nodes(self, timeout):
        return []

    def topics(self):
        return list(self.logs)

    def offsets(self, topic):
        return {0: (self.starts[topic], len(self.logs[topic]))}

    def group_lag(self, group):
        if group not in self.lags:
            raise InvalidGroup
        return [SimpleNamespace(topic=topic, partition=0, lag=lag) for topic, lag in self.lags[group].items()]

    def publish(self, topic, key, value, **options):
        self.published.append(options)
        if "at" in options:
            topic, key = schedule_topic(topic), options["schedule_id"]
        self.publish_later(topic, key, value, headers=options.get("headers"))

    def publish_many(self, topic, records):
        for key, value, *headers in records:
            self.publish(topic, key, value, headers={name: text.decode() for name, text in dict(*headers).items()})

    def pending_schedules(self, topic, ids):
        last = {record.key: record for record in self.logs[topic]}
        return {each: last[each] for each in ids if each in last and last[each].value is not None}

    def publish_later(self, topic, key, value, partition=0, headers=None):
        key, value = (each.encode() if isinstance(each, str) else each for each in (key, value))
        log, pairs = self.logs[topic], tuple((name, text.encode()) for name, text in (headers or {}).items())
        log.append(Message(topic, partition, len(log), int(self._time.now * 1000), key, value, pairs))
        if topic in self.feeds:
            self.feeds[topic].acquire(log[-1])
        waiting, self.waiting = self.waiting, []
        for pending in waiting:
            pending.callback(None)
        return SimpleNamespace(add_done_callback=lambda _callback: None)

    def consume(self, topic, until_end):
        return nullcontext(self.logs[topic][self.starts[topic] :])

    def delete_records(self, topic, _partition, before):
        self.starts[topic] = len(self.logs[topic]) if before == -1 else before


class TransportCase(SynchronousTestCase):
    """An open channel. The transport's warnings and errors are collected in `logged`."""

    def setUp(self):
        self.time = ManualTime(self, bindings, messages, topics, transport)
        self.client, self.client_arguments, self.logged = MemoryClient(self.time), [], []
        self.patch(namespace, "NebulaClient", self._new_client)
        self.patch(namespace, "_namespaces", {})
        self.patch(revocation, "pending_schedules", MemoryClient.pending_schedules)
        self.patch(options.log, "filters", [lambda record: self.logged.append(record.getMessage())])
        options._warn.cache_clear()
        self.addCleanup(options._warn.cache_clear)
        self.connect()

    def _new_client(self, addresses, **settings):
        self.client_arguments.append({"addresses": addresses, **settings})
        return self.client

    def connect(self, url="nebula://", **settings):
        self.connection = self.enterContext(Connection(url, **settings))
        self.connection.ensure_connection(max_retries=0)
        self.channel = self.connection.channel()

    def declare(self, queue, exchange="", kind="direct", key="", **flags):
        Queue(queue, Exchange(exchange, kind), key, **flags)(self.channel).declare()

    def send(self, body, key="q", exchange="", **options):
        self.channel.Producer().publish(body, key, exchange=exchange, **options)

    def send_task(self, task_id, key="q", exchange="", **headers):
        self.send(task_id, key, exchange, headers={"task": "add", "id": task_id, **headers})

    def consume(self, *queues, no_ack=False):
        self.received = []
        for queue in queues:
            self.channel.basic_consume(queue, no_ack, self.received.append, queue)

    def drain(self):
        """The bodies of the messages that are delivered now."""
        before = len(self.received)
        while self.channel.deliver_one():
            pass
        return [message.payload for message in self.received[before:]]

    def get_all(self, queue):
        return [message.payload for message in iter(lambda: self.channel.basic_get(queue), None)]

    def length(self, queue="q"):
        return self.channel.queue_declare(queue, passive=True).message_count
