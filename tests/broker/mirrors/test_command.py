"""Mirrors between two Nebula clusters in this process, through the `nebula mirror` command."""

import contextlib
import json
import os
from functools import partial
from typing import Any
from unittest import mock
from urllib.error import HTTPError

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.cluster_access import ClusterAccess, StoredOffset
from nebula.broker.mirrors.sources import SourceClient
from nebula.client import NebulaClient
from nebula.client.core.administration.acls import Acl, AclFilter
from nebula.client.core.connections.cluster import Metadata
from nebula.client.core.membership.commits import CommittedOffset
from nebula.client.core.records.committed_batches import batch_for_restore
from nebula.cluster.groups.records import OffsetWriter
from nebula.errors.client import ClientError, InvalidConfig, InvalidPartitions, NoSuchTopic, NotEnoughReplicas
from nebula.model import TopicPartition
from nebula.records.record import build_batch
from nebula.testing import Broker
from nebula.testing.processes import eventually
from nebula.wire.errors import TOPIC_AUTHORIZATION_FAILED
from tests.backup.test_backup import records
from tests.backup.test_state import PASSWORD, SUBJECT, registry
from tests.broker.mirrors.pair import Pair
from tests.cli.running import nebula

TIER = "gate"
ALSO_TESTS = ("cli",)


def publish(client: NebulaClient, topic: str, count: int, word: str = "v") -> None:
    client.publish_many(topic, [(f"k{n}", f"{word}{n}", (("h", b"1"),)) for n in range(count)])


def transact(writer: NebulaClient, topic: str, value: str) -> None:
    """Publish one record in a transaction, which is aborted if the value says so."""
    with contextlib.suppress(KeyError), writer.transaction():
        writer.publish(topic, "t", value)
        if value == "aborted":
            raise KeyError


class FollowingTests(SynchronousTestCase):
    def test_from_creation_to_the_way_back(self) -> None:
        """If this failed, a migration would lose or move records, configs or offsets,
        or the former cluster could not follow again."""
        pair = self.enterContext(Pair()).start()
        old, new = pair.old.client, pair.new.client
        writer = pair.old.broker.client(transactional_id="t")
        tp = TopicPartition("orders", 0)
        ClusterAccess(old).set_configs(None, {"log.retention.ms": "9000000"})
        old.create_topic("orders", 1, configs={"segment.bytes": 4096, "write.caching": True})
        old.create_topic("private", 1)
        publish(old, "orders", 10)
        old.delete_records("orders", 0, 3)
        for value in ("committed", "aborted"):
            transact(writer, "orders", value)
        ClusterAccess(old).commit("billing", {tp: CommittedOffset(5, "a note")})
        registry(pair.old.broker, SUBJECT, {"schema": '"string"'})
        pair.new.mirror("create", "old", "--topics", "orders.*|_schemas")
        pair.wait_for_copy("orders")
        own = {name: config.value for name, config in new.topic_configs("orders").items() if config.source == 1}
        source_id = old.describe_topic("orders").id.hex()
        self.assertEqual(own, {"segment.bytes": "4096", "retention.ms": "9000000", "nebula.mirror": f"old/{source_id}"})
        eventually("the group follows", lambda: ClusterAccess(new).commits("billing") == {tp: (5, "a note")})
        pair.wait_for_copy("_schemas")
        self.assertEqual(registry(pair.new.broker, f"{SUBJECT}/latest"), registry(pair.old.broker, f"{SUBJECT}/latest"))
        with self.assertRaises(HTTPError) as refused:
            registry(pair.new.broker, "/subjects/other/versions", {"schema": '"int"'})
        self.assertIn(b"read-only", refused.exception.read())
        self.check_closed(pair)

        old.create_topic("orders2", 2)
        old.add_partitions("orders", 2)
        old.alter_topic_configs("orders", {"segment.bytes": None, "retention.bytes": 1 << 30})
        publish(old, "orders", 20)
        old.delete_records("orders", 0, 12)
        pair.wait_for_copy("orders")
        pair.wait_for_copy("orders2")
        eventually("configs follow", lambda: new.topic_configs("orders")["segment.bytes"].default)
        self.assertEqual(new.topic_configs("orders")["retention.bytes"].value, str(1 << 30))
        self.assertNotIn("private", new.topics())

        with writer.transaction():
            writer.publish("orders", "t", "open", partition=0)
            ClusterAccess(old).commit("billing", {tp: CommittedOffset(old.offsets("orders")[0][1])})
            held = old.offsets("orders")[0][1] - 1
            eventually("the group stops at the mirror's end", lambda: new.group_offsets("billing") == {tp: held})
            eventually("the status says so", lambda: "transactions are open" in pair.new.mirror("status", "old"))
            self.assertIn("transactions are open", pair.new.run("mirror", "promote", "old", "--wait", "0").err)
            with old.consume("orders", group="billing", auto_commit=False) as member:
                member.poll(0.1)
                writer.publish("orders", "t", "last", partition=0)
                eventually(
                    "members are an obstacle",
                    lambda: "members at the source: billing" in pair.new.mirror("status", "old"),
                )
        eventually("nothing is in the way", lambda: "ready for promotion" in pair.new.mirror("status", "old"))
        count = sum(len(records(old, topic)) for topic in ("orders", "_schemas"))
        self.assertIn(f"compared: {count} records", pair.new.mirror("verify", "old", "--records"))
        self.assertIn("is not KIND or KIND:NAME", pair.new.run("mirror", "promote", "old", "--accept", "all").err)
        self.assertRegex(
            pair.new.mirror("promote", "old", "--no-fence"), r"(?s)compared: 1 offset of 1 group\n.*3 topics open"
        )
        self.assertIn("is promoted", pair.new.run("mirror", "verify", "old").err)
        self.assertIn("already", pair.new.mirror("promote", "old"))
        pair.wait_for_copy("orders")
        self.assertEqual(new.group_offsets("billing"), old.group_offsets("billing"))
        end = new.offsets("orders")[0][1]
        self.assertEqual(new.publish("orders", "k", "here", partition=0)["offset"], end)

        old.publish("orders2", "k", "only in the old cluster")
        new.publish("orders2", "k", "only in the new cluster")
        new.reset_group("billing", "orders", "latest", partitions=[0])
        pair.old.mirror("create", "new")
        pair.wait_for_copy("orders")
        eventually("the group follows back", lambda: old.group_offsets("billing") == {tp: end + 1})
        eventually(
            "the other topic is named",
            lambda: "topic orders2 is not mirrored: it exists here with other" in pair.old.problems(),
        )
        old.publish("orders2", "k", "it stays open")
        self.assertIn("would delete", pair.old.mirror("delete", "new"))
        pair.old.mirror("delete", "new", "--yes")
        self.assertEqual(old.publish("orders", "k", "back", partition=0)["offset"], end + 1)
        self.assertEqual(json.loads(pair.old.run("mirror", "status", "-o", "json").out), [])

    def check_closed(self, pair: Pair) -> None:
        """Check that no client can make the mirrored topic differ from its source."""
        new = pair.new.client
        end = new.offsets("orders")[0][1]
        with self.assertRaisesRegex(NotEnoughReplicas, "is a mirror"):
            ClusterAccess(new).restore_batches(
                TopicPartition("orders", 0), bytes(batch_for_restore(build_batch([(b"k", b"v", (), 0)]), end))
            )
        writer = pair.new.broker.client(transactional_id="local", delivery_timeout=0.1)
        self.assertRaises(ClientError, transact, writer, "orders", "refused")
        pair.new.broker.client(transactional_id="local").create_topic("local", 1)
        transact(pair.new.broker.client(transactional_id="local"), "local", "ends the transaction before it")
        self.assertRaises(InvalidConfig, new.alter_topic_configs, "orders", {"nebula.mirror": None})
        self.assertRaises(InvalidConfig, new.alter_topic_configs, "local", {"nebula.mirror": "old/00"})
        self.assertRaises(InvalidConfig, new.create_topic, "private", configs={"nebula.mirror": "old/00"})
        self.assertRaises(InvalidPartitions, new.add_partitions, "orders", 2)
        self.assertEqual(new.offsets("orders")[0][1], end)
        self.assertIn("orders is a mirror", pair.new.run("explain", "orders").out)
        new.delete_topic("local")

    def test_consumers_move_first(self) -> None:
        """If this failed, a group that has moved to the mirror would be set back to its old offsets whenever its
        consumers restart."""
        pair = self.enterContext(Pair()).start()
        old, new = pair.old.client, pair.new.client
        tp = TopicPartition("orders", 0)
        old.create_topic("orders", 1)
        publish(old, "orders", 6)
        old.reset_group("billing", "orders", 2)
        pair.new.mirror("create", "old")
        eventually("the group follows", lambda: new.group_offsets("billing") == {tp: 2})
        with new.consume("orders", group="billing") as member:
            self.assertEqual([next(member).offset for _ in range(4)], [2, 3, 4, 5])
            member.commit()
        old.reset_group("witness", "orders", 1)
        eventually("a round has passed", lambda: new.group_offsets("witness"))
        self.assertEqual(new.group_offsets("billing"), {tp: 6})
        old.reset_group("billing", "orders", 0)
        eventually("a reset at the source follows", lambda: new.group_offsets("billing") == {tp: 0})

    def test_the_way_back_after_a_failover(self) -> None:
        """If this failed, the former cluster would lack records of a compacted topic,
        or keep a group beyond its offset at the source."""
        pair = self.enterContext(Pair()).start()
        old, new = pair.old.client, pair.new.client
        tp = TopicPartition("orders", 0)
        old.create_topic("orders", 1)
        old.create_topic("table", 1, configs={"cleanup.policy": "compact"})
        for topic in ("orders", "table"):
            publish(old, topic, 3)
        old.reset_group("billing", "orders", 0)
        with old.consume("orders", group="billing") as member:
            self.assertEqual([next(member).offset for _ in range(3)], [0, 1, 2])
            member.commit()
        pair.new.mirror("create", "old")
        for topic in ("orders", "table"):
            pair.wait_for_copy(topic)
        pair.new.mirror("promote", "old", "--now", "--no-fence")
        writer = pair.old.broker.client(transactional_id="t")
        with contextlib.suppress(KeyError), writer.transaction():
            writer.publish("table", "t", "aborted")
            raise KeyError
        eventually("the transaction is aborted", lambda: old.offsets("table") == {0: (0, 5)})
        for key in "abc":
            new.publish("table", key, "after the failover")
        new.reset_group("billing", "orders", 1)
        pair.old.mirror("create", "new")
        pair.wait_for_copy("orders")
        eventually("the table is refused", lambda: "topic table is not mirrored: it exists" in pair.old.problems())
        eventually("the group follows back", lambda: old.group_offsets("billing") == {tp: 1})

    def test_a_backup_has_who_wrote_an_offset(self) -> None:
        """If this failed, a restored group would stay ahead of a source that has gone back,
        or would lose its progress here."""
        pair = self.enterContext(Pair()).start()
        old, tp, kept = pair.old.client, TopicPartition("orders", 0), str(pair.folder / "kept")
        old.create_topic("orders", 1)
        publish(old, "orders", 9)
        for group in ("copied", "moved"):
            ClusterAccess(old).commit(group, {tp: StoredOffset(5, "")})
        pair.new.mirror("create", "old")
        eventually(
            "the groups follow",
            lambda: all(pair.new.client.group_offsets(g) == {tp: 5} for g in ("copied", "moved")),
        )
        pair.new.client.reset_group("moved", "orders", 7)
        self.assertEqual(pair.new.run("backup", "create", kept).code, 0)
        old.reset_group("copied", "orders", 2)
        restored = self.enterContext(Broker(sources_file=str(pair.sources), offsets_partitions=1))
        self.assertEqual(nebula("backup", "restore", kept, "-b", restored.bootstrap).code, 0)
        cluster = ClusterAccess(restored.client())
        eventually(
            "the group goes back", lambda: cluster.stored_offsets("copied") == {tp: (2, "", 2, OffsetWriter.MIRROR)}
        )
        self.assertEqual(cluster.stored_offsets("moved"), {tp: (7, "", 5, OffsetWriter.CLIENT)})

    def test_compaction_by_default(self) -> None:
        """If this failed, the cluster's log.cleanup.policy would delete mirrored records,
        and no promotion would notice."""
        pair = self.enterContext(Pair()).start()
        new = ClusterAccess(pair.new.client)
        pair.old.client.create_topic("orders", 1)
        new.set_configs(None, {"log.cleanup.policy": "compact"})
        pair.new.mirror("create", "old")
        pair.wait_for_copy("orders")
        self.assertRaisesRegex(ClientError, "records of orders", new.set_configs, "orders", {"cleanup.policy": None})
        new.set_configs(None, {"log.cleanup.policy": None})
        eventually("the policy is inherited", lambda: new.client.topic_configs("orders")["cleanup.policy"].source != 1)
        self.assertRaisesRegex(
            ClientError, "records of orders", new.set_configs, None, {"log.cleanup.policy": "compact"}
        )

    def test_a_second_switch_without_readopt(self) -> None:
        """If this failed, a promotion would send the clients to topics that lack the records since the switch back."""
        pair = self.enterContext(Pair()).start()
        old = pair.old.client

        def check_refused(obstacle: str) -> None:
            eventually("the status says so", lambda: f"{obstacle} [topics]" in pair.new.mirror("status", "old"))
            result = pair.new.run("mirror", "verify", "old")
            self.assertEqual(result.code, 1)
            self.assertIn(f"{obstacle} [topics]", result.out)

        old.create_topic("orders", 1)
        publish(old, "orders", 3)
        pair.new.mirror("create", "old")
        pair.new.mirror("promote", "old")
        pair.new.mirror("create", "old")
        check_refused("promoted earlier, so none is mirrored")
        pair.old.mirror("create", "new")
        pair.old.mirror("promote", "new")
        publish(old, "orders", 3)
        old.create_topic("payments", 1)
        pair.wait_for_copy("payments")
        check_refused("not mirrored without --readopt: orders")
        pair.new.mirror("create", "old", "--readopt")
        pair.new.mirror("promote", "old")
        self.assertEqual(pair.new.client.offsets("orders"), {0: (0, 6)})

    def test_no_topic_matches(self) -> None:
        """If this failed, the status would call a mirror ready that copies nothing,
        as with a user who may see no topic."""
        pair = self.enterContext(Pair()).start()
        pair.new.mirror("create", "old", "--topics", "odrers")
        eventually("the source is examined", lambda: pair.new.status("old")["report"])
        self.assertRegex(pair.new.mirror("status", "old"), r"would wait: no topic .* matches 'odrers' \[topics\]")

    def test_schema_ids_of_an_omitted_registry_stay_unused(self) -> None:
        """If this failed, the promoted cluster would decode the copied records with a schema that came later."""
        pair = self.enterContext(Pair()).start()
        taken = registry(pair.old.broker, SUBJECT, {"schema": '"long"'})["id"]
        pair.old.client.create_topic("orders", 1)
        pair.old.client.publish("orders", None, b"\0" + taken.to_bytes(4) + b"\2")
        pair.new.mirror("create", "old", "--topics", "orders")
        pair.wait_for_copy("orders")
        pair.new.mirror("promote", "old")
        self.assertGreater(registry(pair.new.broker, SUBJECT, {"schema": '"string"'})["id"], taken)

    def test_a_failover_names_what_was_left_out(self) -> None:
        """If this failed, `promote --now` would report no loss and no lag,
        although a matching topic was never copied."""
        pair = self.enterContext(Pair())
        pair.new.start()
        self.addCleanup(pair.new.stop)
        with contextlib.ExitStack() as source:
            pair.old.start()
            source.callback(pair.old.stop)
            pair.old.client.create_topic("orders", 1)
            pair.new.client.create_topic("orders", 2)
            pair.new.mirror("create", "old")
            eventually("the topic is left out", lambda: "more partitions here" in pair.new.mirror("status", "old"))
        promoted = pair.new.mirror("promote", "old", "--now")
        self.assertIn("0 topics open to producers; last known lag: unknown", promoted)
        for output in (promoted, pair.new.mirror("status", "old")):
            self.assertIn("note: topic orders is not mirrored", output)

    def test_a_topic_is_deleted_during_a_round(self) -> None:
        """If this failed, groups and the status would stand still while a round waits for a topic that
        no longer exists."""
        pair = self.enterContext(Pair()).start()
        pair.old.client.create_topic("orders", 1)
        pair.new.mirror("create", "old")
        pair.wait_for_copy("orders")
        list_offsets = SourceClient.list_offsets
        failures: list[ClientError] = []

        async def delete_first(source: SourceClient, wanted: Any, isolation: int = 0) -> Any:
            if wanted:
                await source.call(partial(source.core.admin.delete, "orders"))
            try:
                return await list_offsets(source, wanted, isolation)
            except ClientError as failed:
                failures.append(failed)
                raise

        self.patch(SourceClient, "list_offsets", delete_first)
        eventually("the round has ended", lambda: failures)
        self.assertIsInstance(failures[0], NoSuchTopic)  # not TimedOut
        eventually("it is named", lambda: "hidden at the source: orders [topics]" in pair.new.mirror("status", "old"))


class AccessTests(SynchronousTestCase):
    def test_acls_follow_and_guard(self) -> None:
        """If this failed, a mirror would keep revoked ACLs, remove or hide local ones, obey any user,
        or store a password."""
        pair = self.enterContext(Pair(auth="on", admin_password_file=(password := self.mktemp())))
        with open(password, "w", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            file.write(PASSWORD)
        table = f'[old]\nbrokers = "{pair.old.bootstrap}"\nuser = "admin"\npassword = "{PASSWORD}"\n'
        pair.sources.write_text(table + table.replace("[old]", "[wrong]").replace(PASSWORD, "not the password"))
        pair.start(user="admin", password=PASSWORD)
        old, new = pair.old.client, pair.new.client
        revoked, kept, local = (Acl(f"User:{user}", "read", "topic", "orders") for user in ("alice", "bob", "carol"))
        old.add_acls([revoked, kept, local])
        old.alter_quota({"user": "alice"}, {"producer_byte_rate": 1e6})
        new.add_acls([local])
        new.set_password("carol", PASSWORD)
        with mock.patch.dict(os.environ, NEBULA_USER="admin", NEBULA_PASSWORD_FILE=password):
            refused = pair.new.run("mirror", "create", "wrong")
            pair.new.mirror("create", "old", "--access")
            eventually("ACLs follow", lambda: new.acls() == old.acls())
            eventually("the users are named", lambda: "`: alice, bob\n" in pair.new.mirror("status", "old"))
        self.assertRegex(refused.err, "n1 cannot use the source 'wrong': AuthenticationFailed")
        self.assertNotIn("not the password", refused.err)
        self.assertEqual(new.quotas(), old.quotas())
        old.alter_quota({"user": "alice"}, {"producer_byte_rate": None})
        eventually("the removal follows", lambda: not new.quotas())
        new.alter_quota({"user": "carol"}, {"producer_byte_rate": 1e6})
        eventually("the quota that stays is reported", lambda: "keeps 1 quota" in str(pair.new.status("old")["notes"]))
        for user in ("alice", "carol"):
            old.remove_acls(AclFilter(f"User:{user}"))
        eventually("the revocation follows", lambda: new.acls() == [kept, local])
        listing = f"`nebula acl list -b {pair.new.bootstrap}`"
        note = f"keeps 1 ACL that the source does not have. Check these users in {listing}: carol\n"
        with mock.patch.dict(os.environ, NEBULA_USER="admin", NEBULA_PASSWORD_FILE=password):
            eventually("the ACL that stays is reported", lambda: note in pair.new.mirror("status", "old"))

        new.add_acls([Acl("User:carol", "all", "topic", "*"), Acl("User:carol", "describe-configs", "cluster")])
        carol = pair.new.broker.client(user="carol", password=PASSWORD)
        for path in ("mirrors", 'mirror/verify/{"name": "old"}'):
            self.assertIn("not authorized", carol.report(path)["error"]["text"])
        new.add_acls([Acl("User:carol", "alter-configs", "cluster")])
        for order in ("create", "promote", "delete"):
            with self.assertRaisesRegex(ClientError, "not authorized"):
                carol.order(1, f"mirror-{order}", '{"name": "old", "now": true}')
        pair.new.stop()
        stored = b"".join(
            path.read_bytes() for path in pair.new.folder.rglob("*") if path.is_file() and path.stat().st_size < 1 << 24
        )
        self.assertIn(b"SetMirror", stored)
        self.assertNotIn(PASSWORD.encode(), stored)

    def test_hidden_coordinators(self) -> None:
        """If this failed, a mirror would be promoted without the groups of a broker that is down at the source."""
        pair = self.enterContext(Pair()).start()
        pair.old.client.create_topic("orders", 1)
        take, down = Metadata.take, list[int]()

        def restricted(metadata: Metadata, body: dict[str, Any]) -> None:
            take(metadata, body)
            if hidden := metadata.topics.get("__consumer_offsets"):
                hidden.error, hidden.leaders = TOPIC_AUTHORIZATION_FAILED, []
            if orders := metadata.topics.get("orders"):
                orders.replicas = [[*row, *down] for row in orders.replicas]

        self.enterContext(mock.patch.object(Metadata, "take", restricted))
        pair.new.mirror("create", "old")
        eventually("the note", lambda: "lacks `describe` on __consumer_offsets" in pair.new.mirror("status", "old"))
        down.append(77)
        eventually("the obstacle", lambda: "are down there: 77 [offsets]" in pair.new.mirror("status", "old"))
        self.assertEqual(pair.new.run("mirror", "promote", "old", "--wait", "1").code, 1)
        pair.new.mirror("promote", "old", "--accept", "offsets:__consumer_offsets")

    def test_bad_commands(self) -> None:
        """If this failed, a mistake in a command would create a mirror that never copies,
        or end without a usable message."""
        pair = self.enterContext(Pair())
        pair.sources.write_text(pair.sources.read_text() + f'[down]\nbrokers = "{pair.old.bootstrap}"\n')
        pair.new.start()
        self.addCleanup(pair.new.stop)
        for words, text in (
            (("create", "odl"), "no source 'odl'. It has: new, old, down"),
            (("create", "new"), "is this cluster"),
            (("create", "down"), "n1 cannot use the source 'down': ConnectionRefused"),
            (("create", "old", "--topics", "*"), "--topics '*' is not a regular expression"),
            (("status", "old"), "there is no mirror 'old'"),
            (("promote", "old"), "there is no mirror 'old'"),
            (("delete", "old", "--yes"), "there is no mirror 'old'"),
        ):
            result = pair.new.run("mirror", *words)
            self.assertEqual((result.code, text in result.err), (1, True), result)
        self.assertIn("no mirrors", pair.new.mirror("status"))
