"""`run` and `dead_letters` in a consumer group, on simulated time: commits, retries and dead letters."""

from concurrent.futures import Future
from threading import Event
from types import SimpleNamespace

from twisted.internet.defer import CancelledError, Deferred, execute, fail, succeed
from twisted.python.failure import Failure

from nebula.client import Retry
from nebula.client.core.connections import apis
from nebula.client.session import STOPPED_S
from nebula.errors import (
    ConnectionRefused,
    DeliveryUnknown,
    InvalidArgument,
    NotAuthorised,
    RecordTooLarge,
    RegistryUnavailable,
    SchemaRefused,
    TransactionMisuse,
)
from nebula.errors.client import ClientError
from nebula.records.letters import LETTERS_ALLOWED
from nebula.wire import errors
from tests.client.assigning_coordinator import AssigningCoordinator
from tests.client.coordinator import Coordinator
from tests.client.scripted import ScriptedCase, config_response, one_partition, one_row, produced
from tests.client.scripted_queue import ManualHandler
from tests.client.transactor import Transactor

TIER = "quick"


class GroupCase(ScriptedCase):
    def begin(self, server=Coordinator, **settings):
        super().begin(**settings)
        self.server = server(self.world)
        self.world.topic("stars-dead")
        size_limit, no_orders = config_response("max.message.bytes", "50000"), config_response("orders", "[]")
        self.world.answers[apis.DESCRIBE_CONFIGS] = lambda asked: (
            no_orders if "nebula.api/" in str(asked) else size_limit
        )
        self.always(apis.CREATE_TOPICS, one_row(errors.TOPIC_ALREADY_EXISTS))
        self.append(b"0", key=b"k", headers=[("own", b"header")], time_ms=7)

    def work(self, handler, topic="stars", **options):
        running = self.client.run(handler, topic, **{"group": "g", "timeout": 0.2, "pause": 0.01, **options})
        self.world.run(0.2)
        return running

    def outcome(self):
        """The committed offset and the number of dead letters."""
        return self.server.offsets.get(("g", "stars", 0), 0), len(self.values("stars-dead"))


def raising(*failures):
    """A handler that raises these errors in turn, and then succeeds. `left` has those that it has not raised."""

    def handle(_record):
        if handle.left:
            raise handle.left.pop(0)

    handle.left = list(failures)
    return handle


class AttemptTests(GroupCase):
    def test_number_of_attempts(self):
        """If this failed, a record would be given up too early or too late."""
        for error, options, attempts in (
            (OSError(), {"tries": 6}, 6),
            (KeyError(), {"give_up_on": KeyError}, 1),
            (KeyError(), {"tries": 3}, 3),
            (Retry(0), {"errors": KeyError, "tries": 2}, 2),
        ):
            self.begin()
            self.result(self.work(handler := raising(*[error] * 9), **options))
            self.assertEqual((9 - len(handler.left), self.outcome()), (attempts, (1, 1)))

    def test_outage_uses_no_attempt(self):
        """If this failed, an unavailable cluster would make dead letters, or stop the worker."""
        handler = raising(ConnectionRefused(), DeliveryUnknown(), KeyError())
        self.result(self.work(handler, tries=2, errors=KeyError))
        self.assertEqual((handler.left, self.outcome()), ([], (1, 0)))

    def test_other_error_stops_before_the_next_record(self):
        """If this failed, the failed record would be committed, or be overtaken by the next one of its key."""
        for error, handled in ((OSError(), KeyError), (Retry(0), ()), (SystemExit(), Exception)):
            self.begin()
            self.append(b"1", key=b"k")
            handler = raising(error, error)
            self.fails(type(error), self.work(handler, errors=handled, concurrency=2))
            self.assertEqual((len(handler.left), self.outcome()), (1, (0, 0)))

    def test_failure_in_the_result(self):
        """If this failed, a record would count as finished although the work that its handler returns has failed."""

        async def nested(_record):
            return fail(KeyError())

        for handler in (nested, lambda _: Failure(KeyError()), lambda _: (succeed(1), fail(KeyError()))):
            self.begin()
            self.result(self.work(handler, tries=1))
            self.assertEqual(self.outcome(), (1, 1))

    def test_shared_deferred_fails_all_its_records(self):
        """If this failed, only the first record of a failed batch would be kept."""
        self.append(b"1")
        batch = Deferred()
        running = self.work(lambda _record: batch, concurrency=2, tries=1)
        batch.errback(KeyError())
        self.result(running)
        self.assertEqual(self.outcome(), (2, 2))

    def test_decoding(self):
        """If this failed, an invalid record would stop the worker, or a missing registry would make dead letters."""
        self.append(b'{"a": 1}', b"\0\0\0\0\1x")
        seen = []
        running = self.work(lambda value, record: seen.append((value, record.offset)), into=dict[str, int])
        self.fails(InvalidArgument, running, "registry_url")
        self.assertEqual((seen, self.outcome()), ([({"a": 1}, 1)], (2, 1)))

    def test_time_limit(self):
        """If this failed, a handler would be interrupted early, or one that hangs would keep its place."""
        self.append(b"1")
        running = self.work(handler := ManualHandler(), time_limit=1, tries=1)
        self.world.run(0.7)
        self.assertEqual(handler.started, [0])
        self.world.run(0.5)
        self.assertTrue(handler.attempts[0].called)
        handler.finish(1)
        self.result(running)
        self.assertEqual(self.outcome(), (2, 1))
        self.assertIn(b"time_limit=1", dict(self.stored("stars-dead")[0].headers)["dead.error"])

    def test_mistakes_commit_nothing(self):
        """If this failed, a wrong call would skip records, or lose their dead letters."""
        for handler, options in (
            (lambda _record: (each for each in "a"), {}),
            (lambda: None, {}),
            (None, {}),
            (len, {"auto_commit": False}),
            (len, {"stop": True}),
            (len, {"protocol": "share", "order": "key"}),
            *((len, {"dead_letter_topic": name}) for name in ("stars", "..", "a b")),
        ):
            self.fails(InvalidArgument, self.work(handler, **options))
        self.assertEqual(self.outcome(), (0, 0))
        self.begin(transactional_id="t")
        self.fails(TransactionMisuse, self.work(len))
        self.begin(acks=0)
        self.fails(InvalidArgument, self.work(len), "acks=0")
        self.result(self.work(len, errors=()))

    def test_permanent_client_error_uses_an_attempt(self):
        """If this failed, a record whose output the cluster refuses would be retried forever."""
        self.result(self.work(raising(RecordTooLarge()), tries=1))
        self.assertEqual(self.outcome(), (1, 1))

    def test_failed_future_in_a_list(self):
        """If this failed, a record would be committed although one of the futures that its handler returns failed."""
        future = Future()
        future.set_exception(KeyError())
        self.client._host.result_of = lambda each: execute(each.result)
        self.result(self.work(lambda _record: [None, future], tries=1))
        self.assertEqual(self.outcome(), (1, 1))

    def test_registry_failures_are_not_the_records_fault(self):
        """If this failed, an outage of the registry would stop a worker, or a denial would dead-letter all records."""
        self.append(b"\0\0\0\0\1x")
        self.client._registry = SimpleNamespace(cached=raising(RegistryUnavailable(), SchemaRefused()))
        self.fails(SchemaRefused, self.work(len, into=dict[str, int], offset=1, tries=1))
        self.assertEqual(self.outcome(), (1, 0))


class LetterTests(GroupCase):
    def test_content_and_topic(self):
        """If this failed, a letter could not be sent back, or an existing topic would be created again."""
        self.result(self.work(raising(KeyError("x")), tries=1))
        (letter,) = self.stored("stars-dead")
        facts = {"topic": b"stars", "partition": b"0", "offset": b"0", "timestamp": b"7", "group": b"g"}
        expected = [("own", b"header"), *((f"dead.{name}", fact) for name, fact in facts.items())]
        self.assertEqual((letter.key, letter.value, list(letter.headers[:6])), (b"k", b"0", expected))
        self.assertEqual(self.sent(apis.CREATE_TOPICS), [])

    def test_a_missing_topic_keeps_its_letters(self):
        """If this failed, letters would expire, the largest would not fit, or Kafka would refuse their topic."""

        def create(_body):
            self.world.topic("failed")
            return one_row(errors.NONE)

        self.respond(apis.CREATE_TOPICS, one_row(errors.INVALID_CONFIG), create)
        self.result(self.work(raising(KeyError("x")), tries=1, dead_letter_topic="failed"))
        sent = [
            {row["name"]: row["value"] for row in body["topics"][0]["configs"]}
            for body in self.sent(apis.CREATE_TOPICS)
        ]
        configs = {"cleanup.policy": "delete", "retention.ms": "-1", "max.message.bytes": str(64 << 20)}
        self.assertEqual((sent, self.values("failed")), ([configs | {LETTERS_ALLOWED: "true"}, configs], [b"0"]))

    def test_letter_that_is_too_large(self):
        """If this failed, a traceback would stop the worker, or a record would be committed without its letter."""
        refusal = produced(errors.MESSAGE_TOO_LARGE, "stars-dead")
        self.respond(apis.PRODUCE, *[refusal] * 12)  # each of the three forms is sent with three codecs
        self.fails(RecordTooLarge, self.work(raising(KeyError()), tries=1))
        self.assertEqual(self.outcome(), (0, 0))
        self.result(self.work(raising(KeyError()), tries=1))
        self.assertEqual((self.outcome(), self.stored("stars-dead")[0].headers[-1][0]), ((1, 1), "dead.error"))

    def test_letter_outlasts_an_outage(self):
        """If this failed, a record would be committed before its letter is stored."""
        self.begin(delivery_timeout=0.2)
        self.always(apis.PRODUCE, produced(errors.NOT_ENOUGH_REPLICAS, "stars-dead"))
        running = self.work(raising(KeyError()), tries=1)
        self.world.run(2.2)
        self.assertEqual(self.outcome(), (0, 0))
        self.respond(apis.PRODUCE)
        self.result(running)
        self.assertEqual(self.outcome(), (1, 1))

    def test_own_letters_are_skipped_only_under_a_pattern(self):
        """If this failed, letters would multiply, or a worker would skip letters that it is meant to handle."""
        for topic, expected in (("^stars-.*", [1, 2]), ("stars-dead", [0, 1, 2])):
            self.begin(AssigningCoordinator)
            for origin, group in ((b"stars", b"g"), (b"stars", b"other"), (b"other", b"g")):
                self.append(b"", topic="stars-dead", headers=[("dead.topic", origin), ("dead.group", group)])
            seen = []
            self.result(self.work(seen.append, topic, protocol="consumer"))
            self.assertEqual([record.offset for record in seen], expected)


class StopTests(GroupCase):
    def test_stop_waits_for_the_running_handler(self):
        """If this failed, a stop would commit an unfinished record, forget a finished one, or start another."""
        for method in ("event", "cancel", "close"):
            for finishes in (True, False):
                self.begin()
                self.append(b"1", key=b"k")
                running = self.work(handler := ManualHandler(), stop=(stop := Event()), stop_timeout=1, concurrency=2)
                {"event": stop.set, "cancel": running.cancel, "close": self.client.close}[method]()
                self.world.run(0.8)
                self.assertNoResult(running)
                if finishes:
                    handler.finish(0)
                self.world.run(0.4)
                self.failureResultOf(running, CancelledError) if method == "cancel" else self.successResultOf(running)
                self.assertEqual((handler.started, self.outcome()), ([0], (finishes, 0)))
                self.assertEqual((self.warnings("still running"), len(self.sent(apis.LEAVE_GROUP))), (not finishes, 1))

    def test_unreadable_topic_is_not_an_idle_one(self):
        """If this failed, a worker with a timeout would report success while its records wait."""
        for code in (errors.NOT_LEADER_OR_FOLLOWER, errors.TOPIC_AUTHORIZATION_FAILED):
            self.begin()
            self.always(apis.FETCH, one_partition(code))
            self.assertEqual(self.assertRaises(ClientError, self.result, self.work(len)).kafka_code, code)

    def test_failed_last_commit_is_logged(self):
        """If this failed, records would be repeated without a warning, or the stop would not end."""
        for code in (errors.GROUP_AUTHORIZATION_FAILED, errors.NOT_COORDINATOR):
            self.begin(request_timeout=0.5)
            self.always(apis.OFFSET_COMMIT, one_partition(code))
            self.result(self.work(len), 2)
            self.assertEqual(self.warnings("the commit failed"), 1)

    def test_next_worker_gets_the_unfinished_records(self):
        """If this failed, an unfinished record would be skipped, or a broker's low limit would prevent all commits."""
        for refusals, expected in (([], [1]), ([one_partition(errors.OFFSET_METADATA_TOO_LARGE)], [1, 2])):
            self.begin()
            self.append(b"1", b"2")
            self.respond(apis.OFFSET_COMMIT, *refusals)
            running = self.work(handler := ManualHandler(), concurrency=3, errors=())
            handler.finish(0)
            handler.finish(2)
            handler.fail(1, OSError())
            self.fails(OSError, running)
            seen = []
            self.result(self.work(seen.append))
            self.assertEqual(([record.offset for record in seen], self.outcome()), (expected, (3, 0)))

    def test_idle_only_if_every_partition_is(self):
        """If this failed, an empty partition would end a worker while another one is still being handled."""
        self.begin(partitions=2)
        self.append(b"1", key=b"k")
        running = self.work(handler := ManualHandler())
        self.world.run(0.4)
        handler.finish(0)
        self.assertEqual(handler.started, [0, 1])
        handler.finish(1)
        self.result(running)

    def test_idle_only_after_every_leader_has_responded(self):
        """If this failed, a worker would report success without the records of a slow leader."""
        self.begin(nodes=2, partitions=2)
        self.append(b"slow", partition=1)
        serve, seen = self.world.on_request, []

        def delay_second_node(link, request):
            if request.api_key != apis.FETCH or link.address != self.world.nodes[2]:
                return serve(link, request)
            link.answer(request, self.world.body(2, request), 0.7)
            return True

        self.world.on_request = delay_second_node
        self.result(self.work(seen.append))
        self.assertEqual([job.value for job in seen], [b"0", b"slow"])

    def test_first_error_survives_the_stop(self):
        """If this failed, a worker whose handler has failed would report success once it is also told to stop."""
        self.append(b"1")
        running = self.work(handler := ManualHandler(), stop=(stop := Event()), concurrency=2, errors=())
        handler.fail(0, OSError())
        stop.set()
        self.world.run(0.2)
        handler.fail(1, KeyError())
        self.fails(OSError, running)
        self.assertEqual(self.outcome(), (0, 0))

    def test_progress_behind_an_unfinished_record_is_committed(self):
        """If this failed, finished records would be handled again because the committed offset has not moved."""
        self.append(b"1", b"2")
        running = self.work(handler := ManualHandler(), concurrency=3, errors=())
        handler.finish(1)
        self.run_until(lambda: self.server.offsets)
        self.world.run(0.1)
        handler.finish(2)
        handler.fail(0, OSError())
        self.fails(OSError, running)
        seen = []
        self.result(self.work(seen.append))
        self.assertEqual([job.offset for job in seen], [0])

    def test_stop_while_a_letter_is_not_stored(self):
        """If this failed, a record would be committed without its dead letter."""
        self.begin(delivery_timeout=0.1)
        self.always(apis.PRODUCE, produced(errors.NOT_ENOUGH_REPLICAS, "stars-dead"))
        running = self.work(raising(KeyError()), tries=1, stop=(stop := Event()), stop_timeout=1.5)
        stop.set()
        self.result(running)
        self.assertEqual(self.outcome(), (0, 0))

    def test_reactor_shutdown_waits_for_the_longest_stop_timeout(self):
        """If this failed, one worker's short stop_timeout would cut off the handlers of another."""
        self.work(len, group="other", stop_timeout=0, timeout=None)
        self.work(handler := ManualHandler(), stop_timeout=STOPPED_S)
        stopped = self.client._host._reactor_stops()
        self.world.run(STOPPED_S - 1)
        handler.finish(0)
        self.result(stopped)
        self.assertEqual(self.outcome(), (1, 0))


class RebalanceTests(GroupCase):
    def test_partition_moves_after_its_running_handler(self):
        """If this failed, two workers would handle one key at once, or the second would repeat a finished record."""
        for server, options in (
            (Coordinator, {}),
            (Coordinator, {"assignors": ["cooperative-sticky"]}),
            (AssigningCoordinator, {"protocol": "consumer"}),
        ):
            self.begin(server, partitions=2, heartbeat_interval=0.3)
            self.append(b"0", b"1", b"2", key=b"k", partition=1)
            first, second = ManualHandler(), ManualHandler()
            for handler in (first, second):
                self.work(
                    lambda record, h=handler: record.partition and h(record), timeout=None, concurrency=2, **options
                )
            self.world.run(1.5)
            self.assertEqual((first.started, second.started), ([0], []))
            first.finish(0)
            self.world.run(1.5)
            self.assertEqual((first.started, second.started), ([0], [1]))


class BlockTests(GroupCase):
    def test_own_letter_is_not_set_aside_again_under_a_pattern(self):
        """If this failed, letters would multiply, or a failed record would be dropped without one."""
        for topic, group, letters in (("^stars-.*", "g", 0), ("^stars-.*", "other", 1), ("stars-dead", "g", 1)):
            self.begin(AssigningCoordinator)
            self.world.topic("stars-dead-dead")
            self.append(b"", topic="stars-dead", headers=[("dead.topic", b"stars"), ("dead.group", b"g")])
            self.result(self.fail_in_block(KeyError(), topic, group=group, protocol="consumer"))
            self.assertEqual(len(self.values("stars-dead-dead")), letters)

    async def fail_in_block(self, error, topic="stars", **options):
        records = await self.client.consume(topic, **options)
        async with self.client.dead_letters((await records.poll())[0]):
            raise error

    def test_errors_that_leave_the_block(self):
        """If this failed, the program would continue although its record is neither handled nor set aside."""
        for kind in (ConnectionRefused, DeliveryUnknown, KeyboardInterrupt):
            self.fails(kind, self.fail_in_block(kind()))
        self.respond(apis.PRODUCE, produced(errors.TOPIC_AUTHORIZATION_FAILED, "stars-dead"))
        self.fails(NotAuthorised, self.fail_in_block(KeyError()))
        for settings, kind in (({"acks": 0}, InvalidArgument), ({"transactional_id": "t"}, KeyError)):
            self.begin(**settings)
            self.fails(kind, self.fail_in_block(KeyError()))

    def test_traceback_in_a_transaction_only_if_it_fits(self):
        """If this failed, a refused letter would abort its transaction each time."""

        async def program():
            async with self.client.transaction():
                await self.fail_in_block(KeyError())

        for response, last_header in (
            (config_response("max.message.bytes", "50000"), "dead.traceback"),
            (config_response("max.message.bytes", "215"), "dead.error"),
            (config_response("max.message.bytes", "100"), "dead.copy.error"),
            (one_row(errors.UNKNOWN_TOPIC_OR_PARTITION), "dead.traceback"),
            (one_row(errors.TOPIC_AUTHORIZATION_FAILED), "dead.error"),
        ):
            self.begin(transactional_id="t")
            transactor = Transactor(self.world)
            self.always(apis.DESCRIBE_CONFIGS, response)
            self.result(program())
            self.assertEqual((len(transactor.committed), self.stored("stars-dead")[0].headers[-1][0]), (1, last_header))
