"""Quotas: the quota that applies, the throttle time, and how a client learns of it."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka.connection import Caller
from nebula.cluster.access.quotas import CONNECTIONS, FETCHED, MUTATIONS, PRODUCED, TIME, AlterQuotas, Quotas
from nebula.cluster.commands import decode, encode
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.support.simulator.broker import ManualBroker

TIER = "quick"

EVERYBODY = (("user", None),)


class RegisterTests(SynchronousTestCase):
    """Rows, and which of them counts."""

    def test_the_most_exact_counts(self) -> None:
        """If this fails, a client has another quota than under Kafka, or shares it with others (KIP-13)."""
        quotas = Quotas()
        names = {"user": ("alice", None), "client-id": ("app", None)}
        entities: list[Any] = [
            (("client-id", client), ("user", user)) for user in names["user"] for client in names["client-id"]
        ] + [((kind, name),) for kind, both in names.items() for name in both]
        for value, entity in enumerate(entities, 1):
            quotas.apply(AlterQuotas(entity, ((PRODUCED, float(value)),)))
        order = []
        while (quota := quotas.find(PRODUCED, "alice", "app")) is not None:
            entity = entities[int(quota[0]) - 1]
            order.append(entity)
            self.assertEqual([kind for kind, _name in quota[1]], [kind for kind, _name in entity])
            self.assertNotIn(None, dict(quota[1]).values())
            quotas.apply(AlterQuotas(entity, ((PRODUCED, None),)))
        app, alice = ("client-id", "app"), ("user", "alice")
        any_app, anybody = ("client-id", None), ("user", None)
        self.assertEqual(order, [
            (app, alice), (any_app, alice), (alice,), (app, anybody), (any_app, anybody), (anybody,), (app,),
            (any_app,),
        ])  # fmt: skip
        self.assertEqual(quotas.rows, {})

    def test_refused_and_kept(self) -> None:
        """If this fails, a mistyped quota is taken and does nothing; or quotas are lost by a restart."""
        quotas = Quotas()
        for entity, key, value in (
            ((), PRODUCED, 1.0),
            ((("ip", "10.0.0.1"), ("user", "a")), PRODUCED, 1.0),
            (EVERYBODY, "bytes", 1.0),
            (EVERYBODY, CONNECTIONS, 1.0),
            (EVERYBODY, PRODUCED, 0.0),
            (EVERYBODY, PRODUCED, float("nan")),
        ):
            self.assertEqual(quotas.apply(AlterQuotas(entity, ((key, value),)))["kind"], "InvalidQuota")
        command = AlterQuotas((("client-id", None), ("user", "alice")), ((PRODUCED, 5.0), (TIME, 50.0)))
        self.assertEqual(decode(encode(command)), command)
        quotas.apply(command)
        self.assertEqual(Quotas.from_json(quotas.to_json()).rows, quotas.rows)


class LimitTests(SynchronousTestCase):
    """One node, whose client sends more than it may."""

    def setUp(self) -> None:
        self.node = ManualBroker()
        self.node.create("t")

    def limit(self, key: str, value: float, entity: Any = EVERYBODY) -> None:
        """Set a quota, like `kafka-configs --alter --entity-type users --entity-default`."""
        parts = [{"entity_type": kind, "entity_name": name} for kind, name in entity]
        entry = {"entity": parts, "ops": [{"key": key, "value": value, "remove": False}]}
        row = self.ask("AlterClientQuotas", 1, {"entries": [entry], "validate_only": False})["entries"][0]
        self.assertEqual((row["error_code"], row["entity"]), (0, parts))

    def ask(self, call: str, version: int, body: dict[str, Any], principal: str = "User:alice") -> Any:
        request = wire.Request(wire.NUMBERS[call], version, 1, "app", body)
        caller = Caller(self.node.client, "app", "/10.0.0.1", principal=principal)
        response = self.node.calls.dispatch(request, caller)
        self.node.run()
        return self.successResultOf(response) if hasattr(response, "addCallback") else response

    def produce(self, size: int, principal: str = "User:alice") -> int:
        """Publish, and return the throttle time in milliseconds."""
        batch = memoryview(build_batch([(None, b"v" * size, (), 1000)]))
        data = [{"name": "t", "partition_data": [{"index": 0, "records": batch}]}]
        body = {"transactional_id": None, "acks": -1, "timeout_ms": 1000, "topic_data": data}
        response = self.ask("Produce", 9, body, principal)
        self.assertEqual(response["responses"][0]["partition_responses"][0]["error_code"], 0)
        return int(response["throttle_time_ms"])

    def fetch(self, principal: str = "User:alice") -> tuple[int, int]:
        """(bytes of records, milliseconds to wait)"""
        part = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}
        body = {
            "max_wait_ms": 0,
            "min_bytes": 0,
            "max_bytes": 1 << 20,
            "isolation_level": 0,
            "topics": [{"topic": "t", "partitions": [part]}],
        }
        response = self.ask("Fetch", 11, body, principal)
        chunks = [part["records"] for topic in response["responses"] for part in topic["partitions"]]
        return sum(len(b"".join(chunk)) for chunk in chunks), response["throttle_time_ms"]

    def test_publishing(self) -> None:
        """If this fails, a client with a quota sends as fast as it likes; or its request is not answered at once;
        or others wait with it."""
        self.limit(PRODUCED, 100_000)
        self.assertEqual([self.produce(300_000) for _ in range(3)], [0, 0, 0])
        wait = self.produce(300_000)
        self.assertIn(wait, range(1900, 2100))
        self.assertEqual(self.node.client._held, 1, "the connection is not read")
        self.assertEqual(self.produce(1000, "User:bob"), 0)
        self.node.clock.advance(wait / 1000 + 0.01)
        self.assertEqual(self.node.client._held, 0)

    def test_consuming(self) -> None:
        """If this fails, a consumer with a quota reads as fast as it likes,
        or gets a response that costs it minutes."""
        for _ in range(3):
            self.produce(40_000)
        self.limit(FETCHED, 5_000)
        size, wait = self.fetch()
        self.assertLess(size, 50_000)
        self.assertEqual(wait, 0)
        self.assertGreater(self.fetch()[1], 5_000)
        self.assertEqual(self.fetch()[0], 0, "another connection of the same user")
        self.assertGreater(self.fetch("User:bob")[0], 0)

    def test_changes_of_topics(self) -> None:
        """If this fails, one client keeps the controller busy for all others;
        or an old client is told an error that it does not know."""
        self.limit(MUTATIONS, 1)

        def create(name: str, version: int) -> tuple[int, int]:
            row = {"name": name, "num_partitions": 15, "replication_factor": 1, "assignments": [], "configs": []}
            request = wire.Request(19, version, 1, "app", {"topics": [row], "timeout_ms": 1000, "validate_only": False})
            done = self.node.calls.dispatch(request, Caller(self.node.client, "app", "/", principal="User:alice"))
            self.node.run()
            self.node.step_on(1.0)
            answer = self.successResultOf(done)
            return answer["topics"][0]["error_code"], answer["throttle_time_ms"]

        self.assertEqual(create("a", 6)[0], 0)
        self.assertEqual(create("b", 6)[0], errors.THROTTLING_QUOTA_EXCEEDED)
        code, wait = create("b", 5)
        self.assertEqual(code, 0)
        self.assertGreater(wait, 10_000)

    def test_logins_are_free(self) -> None:
        """If this fails, unauthenticated clients use up a quota that all share who have not logged in yet,
        and nobody can log in any more."""
        self.limit(TIME, 1e-9)
        for _ in range(2):
            response = self.ask("SaslHandshake", 1, {"mechanism": "SCRAM-SHA-256"}, "User:ANONYMOUS")
            self.assertNotIn("throttle_time_ms", response)
            self.assertEqual(self.ask("ApiVersions", 1, {}, "User:ANONYMOUS").get("throttle_time_ms", 0), 0)

    def test_connections(self) -> None:
        """If this fails, an address with a quota connects as often as it likes."""
        self.limit(CONNECTIONS, 2, (("ip", "10.0.0.1"),))
        connect = self.node.broker.quotas.connect
        refused = [bool(connect("10.0.0.1")) for _ in range(30)]
        self.assertEqual(refused.index(True), 21)
        self.assertEqual(connect("10.0.0.2"), "")

    def test_spellings_of_addresses(self) -> None:
        """If this fails, a quota is stored for an address in a form in which no client ever comes,
        and limits nobody."""
        self.limit(CONNECTIONS, 2, (("ip", "2001:DB8:0::1"),))
        self.limit(CONNECTIONS, 3, (("ip", "::ffff:10.0.0.1"),))
        quotas = self.node.cluster.state.access.quotas
        self.assertEqual(
            [quotas.of_address(address) for address in ("2001:db8::1", "10.0.0.1", "::ffff:10.0.0.1")], [2, 3, 3]
        )
        parts = [{"entity_type": "ip", "match_type": 0, "match": "2001:db8:0:0::1"}]
        self.assertEqual(len(self.ask("DescribeClientQuotas", 1, {"components": parts, "strict": True})["entries"]), 1)
        entry = {"entity": [{"entity_type": "ip", "entity_name": "db.example"}], "ops": []}
        for remove in (False, True):
            entry["ops"] = [{"key": CONNECTIONS, "value": 1.0, "remove": remove}]
            (row,) = self.ask("AlterClientQuotas", 1, {"entries": [entry], "validate_only": False})["entries"]
            self.assertEqual(bool(row["error_code"]), not remove)

    def test_filters(self) -> None:
        """If this fails, `kafka-configs --describe` shows other quotas than were asked for."""
        self.limit(PRODUCED, 1e6, (("client-id", "app"), ("user", "alice")))
        self.limit(PRODUCED, 2e6)

        def described_values(strict: bool, *components: tuple[str, int, str | None]) -> list[float]:
            parts = [{"entity_type": kind, "match_type": match, "match": name} for kind, match, name in components]
            response = self.ask("DescribeClientQuotas", 1, {"components": parts, "strict": strict})
            return sorted(row["values"][0]["value"] for row in response["entries"])

        self.assertEqual(described_values(False), [1e6, 2e6])
        self.assertEqual(described_values(True, ("user", 2, None)), [2e6])
        self.assertEqual(described_values(False, ("user", 2, None)), [1e6, 2e6])
        self.assertEqual(described_values(False, ("user", 0, "alice")), [1e6])
        self.assertEqual(described_values(False, ("user", 1, None)), [2e6])

    def test_without_quotas(self) -> None:
        """If this fails, every publish pays for quotas that nobody has."""
        self.assertFalse(self.node.broker.quotas.on)
        self.produce(10)
        self.assertEqual(self.node.broker.quotas._meters, {})
