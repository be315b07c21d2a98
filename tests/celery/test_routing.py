"""The queues that get a message: bindings, exchanges, priorities and due times."""

import json
from datetime import UTC, datetime
from types import SimpleNamespace

from twisted.internet.defer import succeed

from nebula.celery import bindings, revocation
from nebula.celery.bindings import QueueBinding
from nebula.celery.messages import is_event, revoked_ids
from nebula.celery.topics import live_keys
from nebula.errors.client import InvalidArgument, NotAuthorised, TimedOut
from nebula.records.schedules import MAX_ID_BYTES, schedule_topic
from tests.celery.memory_client import TransportCase, failing

TIER = "quick"

PAST, FUTURE = "2001-01-01T00:00:00+00:00", "2201-01-01T02:00:00+02:00"


class BindingTests(TransportCase):
    def bound(self):
        return [tuple(json.loads(key)) for key in live_keys(self.client, "celery._bindings")]

    def bind_elsewhere(self, *binding):
        self.client.publish("celery._bindings", json.dumps(binding), "bound")

    def test_routing_keys_match_as_in_amqp(self):
        """If this failed, a queue would miss its messages, or get those of another."""
        keys = "a", "b", "a.b", "a.b.c", "a.c"
        for kind, pattern, expected in (
            ("direct", "a", "a"),
            ("direct", "#", ""),
            ("fanout", "x", "a b a.b a.b.c a.c"),
            ("topic", "a", "a"),
            ("topic", "*", "a b"),
            ("topic", "a.*", "a.b a.c"),
            ("topic", "a.#", "a a.b a.b.c a.c"),
            ("topic", "a.#.c", "a.b.c a.c"),
            ("topic", "#.b", "b a.b"),
        ):
            self.assertEqual(" ".join(filter(QueueBinding("x", kind, pattern, "q").matches, keys)), expected)

    def test_each_bound_queue_gets_one_copy(self):
        """If this failed, a task would run twice, or in a queue of another exchange or key."""
        for queue, exchange, key in ("ax#", "axk", "bxk", "cxj", "dyk"):
            self.declare(queue, exchange, "topic", key)
        self.send_task("1", "k", "x")
        self.assertEqual([self.length(each) for each in "abcd"], [1, 1, 0, 0])

    def test_a_task_without_a_task_queue_is_refused(self):
        """If this failed, `delay` would return although no worker, or every worker, will run the task."""
        self.declare("q", "x", key="k")
        self.declare("private", "y", key="k", exclusive=True, durable=False)
        for key, exchange in (("other", "x"), ("k", "unknown"), ("k", "y"), ("private", ""), ("", "")):
            self.assertRaises(InvalidArgument, self.send_task, "1", key, exchange)

    def test_only_an_unrouted_mandatory_message_is_logged(self):
        """If this failed, a mandatory message would be dropped silently."""
        self.send("a", "k", "unknown")
        self.send("a", mandatory=True)
        self.assertEqual(self.logged, [])
        self.send("a", "k", "unknown", mandatory=True)
        self.assertIn("matches no queue", self.logged[0])

    def test_unbinding_and_deleting_remove_only_their_bindings(self):
        """If this failed, other routes would stop working, or a deleted queue would still get tasks."""
        for queue, exchange, key in ("axk", "axk", "axj", "ayk", "bxk"):
            self.declare(queue, exchange, key=key)
        self.channel.queue_bind("a", "", "k")
        self.assertEqual(len(self.client.logs["celery._bindings"]), 4)
        self.channel.queue_unbind("a")
        self.channel.queue_unbind("a", "x", "k")
        self.assertEqual([queue + name + key for name, _kind, key, queue in self.bound()], ["axj", "ayk", "bxk"])
        self.send_task("1", "k", "x")
        self.assertEqual((self.length("a"), self.length("b")), (0, 1))
        self.bind_elsewhere("z", "direct", "k", "a")
        self.channel.queue_delete("a")
        self.assertEqual(self.bound(), [("x", "direct", "k", "b")])

    def test_bindings_of_other_processes(self):
        """If this failed, a sender would miss a new queue for more than a second, or refuse a task that has one."""
        self.send("lost", "k", "x")
        self.bind_elsewhere("x", "direct", "k", "a")
        self.send_task("1", "k", "x")
        self.bind_elsewhere("x", "direct", "k", "b")
        self.send_task("2", "k", "x")
        self.time.sleep(1)
        self.send_task("3", "k", "x")
        self.assertEqual((self.length("a"), self.length("b")), (3, 1))

    def test_events_do_not_wait_and_find_new_monitors(self):
        """If this failed, an outage would block a worker's event loop, or a new monitor would get no events."""

        def list_offsets(_cluster, wanted, _deadline):
            return succeed({tp: (self.client.offsets(tp.topic)[0][1], 0) for tp in wanted})

        def send_event():
            self.time.sleep(1)
            self.send("event", "k", "events", delivery_mode=1)

        at_once = SimpleNamespace(Thread=lambda target, **_options: SimpleNamespace(start=target))
        self.patch(bindings, "threading", at_once)
        self.patch(bindings, "list_offsets", list_offsets)
        self.channel.exchange_declare("events", "topic")
        self.bind_elsewhere("events", "topic", "#", "a")
        send_event()
        send_event()
        self.bind_elsewhere("events", "topic", "", "")
        self.client.publish = self.client.offsets = failing(TimedOut())
        send_event()
        del self.client.offsets
        send_event()
        self.assertEqual((self.length("a"), len(self.client.logs["celery._exchange.events"])), (4, 1))
        self.assertIn("celery._exchange.events", self.client.configs)

    def test_only_events_may_be_lost(self):
        """If this failed, a task or a persistent message would be sent without an acknowledgement."""
        for mode, kind, headers, expected in (
            (1, "topic", {}, True),
            (2, "topic", {}, False),
            (1, "direct", {}, False),
            (1, "topic", {"task": "add"}, False),
        ):
            self.assertEqual(is_event({"properties": {"delivery_mode": mode}, "headers": headers}, kind), expected)

    def test_other_exchange_types_are_refused(self):
        """If this failed, a headers exchange would route like a direct one."""
        self.assertRaises(InvalidArgument, self.declare, "q", "x", "headers")

    def test_removal_needs_the_whole_name_and_can_be_undone(self):
        """If this failed, queues with similar names would lose their tasks, or a declared queue would get none."""
        queues = "q", "q2", "myq"
        for queue in queues:
            self.declare(queue, "x", key="k")
        self.send_task("1", "k", "x")
        self.channel.queue_delete("q")
        self.declare("q", "x", key="k")
        self.send_task("2", "k", "x")
        self.assertEqual(list(map(self.length, queues)), [1, 2, 2])


class PriorityTests(TransportCase):
    def test_priorities_are_rounded_down_to_steps(self):
        """If this failed, an urgent task would wait, or a worker without the sender's steps would never get it."""
        self.connect(transport_options={"priority_steps": [6, 3]})
        for priority in (9, 6, 5, 3, 2, -1, 0):
            self.send(priority, priority=priority)
        self.assertEqual(list(self.client.logs), ["celery._priority6.q", "celery._priority3.q", "celery.q"])
        self.connect()
        self.consume("q")
        self.assertEqual((self.length(), self.drain(), self.logged), (7, [2, -1, 0, 5, 3, 9, 6], []))

    def test_queue_order_strategies(self):
        """If this failed, a queue would starve, or the order of queues would count before the priority."""
        for strategy, expected in (("round_robin", "babaz"), ("priority", "bbaaz"), ("sorted", "aabbz")):
            options = {"queue_order_strategy": strategy, "priority_steps": [5]}
            self.connect(f"nebula:///{strategy}", transport_options=options)
            self.consume("b", "a")
            self.send("z", "b", priority=5)
            for queue in "aabb":
                self.send(queue, queue)
            self.assertEqual("".join(self.drain()), expected)


class DueTimeTests(TransportCase):
    def scheduled(self, topic="celery.q"):
        """The IDs of the tasks whose schedules are neither deleted nor replaced."""
        keys = [record.key for record in self.client.logs[schedule_topic(topic)]]
        return [key for key in live_keys(self.client, schedule_topic(topic)) if keys.count(key) == 1]

    def revoke(self, ids, exchange="celery.pidbox", kind="fanout"):
        self.channel.exchange_declare(exchange, kind)
        self.send({"method": "revoke", "arguments": {"task_id": ids}}, "", exchange)

    def test_only_a_task_that_is_not_due_is_scheduled(self):
        """If this failed, a task with a countdown would wait in a worker, and hold its lock."""
        self.send_task("later", eta=FUTURE)
        self.assertEqual(self.client.published[-1].get("at"), datetime(2201, 1, 1, tzinfo=UTC))
        self.send_task("due", eta=PAST)
        self.send_task("plain", eta=None)
        self.send("no task", headers={"eta": FUTURE})
        self.assertEqual((self.scheduled(), self.get_all("q")), ([b"later"], ["due", "plain", "no task"]))

    def test_revoking_cancels_the_named_schedules_of_the_namespace(self):
        """If this failed, a revoked task would run after a restart of the workers, or another one would be lost."""
        longest = "x" * MAX_ID_BYTES
        for url in ("nebula:///celery2", "nebula://"):
            self.connect(url)
            for name in ("1", "2", longest):
                self.send_task(name, eta=FUTURE)
        self.declare("unscheduled")
        self.revoke("2", "news")
        self.revoke("2", "reply.celery.pidbox", "direct")
        self.revoke(["1", longest, "", longest + "x"])
        self.assertEqual((self.scheduled(), len(self.scheduled("celery2.q"))), ([b"2"], 3))
        self.assertNotIn(schedule_topic("celery.unscheduled"), self.client.logs)

    def test_a_revoked_task_expires_at_once(self):
        """If this failed, a revoked task would run, or its caller would wait indefinitely."""
        self.send_task("1", eta=FUTURE)
        self.revoke("1")
        before, after = self.client.logs[schedule_topic("celery.q")]
        expected = json.loads(before.value)
        expected["headers"] |= {"eta": None, "expires": revocation.EXPIRED}
        self.assertEqual((after.key, json.loads(after.value)), (b"1", expected))
        self.assertLessEqual(int(dict(after.headers)["nebula.at"]), datetime.now(UTC).timestamp() * 1000)

    def test_a_schedule_that_cannot_be_read_is_cancelled(self):
        """If this failed, a task would run although a sender without the permission to read has revoked it."""
        self.send_task("1", eta=FUTURE)
        self.client.publish("celery.q", None, "no message", at=FUTURE, schedule_id="2")
        self.revoke("2")
        self.patch(revocation, "pending_schedules", failing(NotAuthorised()))
        self.revoke("1")
        self.assertEqual(live_keys(self.client, schedule_topic("celery.q")), [])

    def test_failures_of_a_revocation(self):
        """If this failed, a revocation would seem complete although its task is still scheduled."""
        self.send_task("1", eta=FUTURE)
        self.client.publish = failing(NotAuthorised())
        self.revoke("1")
        self.assertIn("may stay scheduled", self.logged[0])
        self.client.publish = failing(TimedOut())
        self.assertRaises(ConnectionError, self.revoke, "1")

    def test_other_commands_revoke_nothing(self):
        """If this failed, a query for a task would cancel it."""
        for method, ids, expected in (("revoke", "12", ["12"]), ("revoke", None, []), ("query_task", "12", [])):
            body = json.dumps({"method": method, "arguments": {"task_id": ids}})
            envelope = {"body": body, "content-type": "application/json", "content-encoding": "utf-8"}
            self.assertEqual(revoked_ids(envelope), expected)

    def test_purging_deletes_waiting_and_scheduled_tasks_of_one_queue(self):
        """If this failed, `celery purge` would leave tasks, delete those of another queue, or miscount."""
        self.connect(transport_options={"priority_steps": [5]})
        for queue in ("q", "q2"):
            self.send_task("later", queue, eta=FUTURE)
            self.send_task("now", queue)
            self.send("low", queue, priority=5)
        self.assertEqual([self.channel.queue_purge("q") for _ in range(2)], [3, 0])
        self.assertEqual((self.length(), self.scheduled()), (0, []))
        self.assertEqual((self.length("q2"), self.scheduled("celery.q2")), (2, [b"later"]))

    def test_revoking_reaches_every_queue_and_no_similar_namespace(self):
        """If this failed, a revoked task would run, or another application would lose its task of the same ID."""
        for name, queue in (("mycelery", "q"), ("shop", "celery.q"), ("celery", "a"), ("celery", "b")):
            self.connect(f"nebula:///{name}", transport_options={"priority_steps": [5]})
            self.send_task("1", queue, eta=FUTURE)
        self.send("1", priority=5, headers={"task": "add", "id": "1", "eta": FUTURE})
        topics = "mycelery.q", "shop.celery.q", "celery.a", "celery.b", "celery._priority5.q"
        self.revoke("1", "celery.pidbox.copy")
        self.assertEqual([len(self.scheduled(topic)) for topic in topics], [1] * 5)
        self.revoke("1")
        self.assertEqual([len(self.scheduled(topic)) for topic in topics], [1, 1, 0, 0, 0])

    def test_revoking_continues_after_a_denied_queue(self):
        """If this failed, one missing ACL would leave a revoked task scheduled in the other queues."""
        for queue in "ab":
            self.send_task("1", queue, eta=FUTURE)
        calls = iter((failing(NotAuthorised()), self.client.publish_many))
        self.client.publish_many = lambda *arguments: next(calls)(*arguments)
        self.revoke("1")
        self.assertEqual((self.scheduled("celery.a"), self.scheduled("celery.b")), ([b"1"], []))

    def test_purging_counts_pending_schedules_of_any_priority(self):
        """If this failed, a purge without priority_steps would leave tasks behind, or count one twice."""
        self.connect(transport_options={"priority_steps": [9]})
        for name in "123":
            self.send(name, priority=9, headers={"task": "add", "id": name, "eta": FUTURE})
        self.connect()
        self.revoke("2")
        self.assertEqual((self.channel.queue_purge("q"), self.scheduled("celery._priority9.q")), (3, []))
