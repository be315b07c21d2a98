"""The comparisons of a promotion, and the state that the mirror keeps for them. Both clusters are simulated, with the
real intervals."""

from dataclasses import replace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.errors.client import ClientError
from nebula.model import TopicPartition
from tests.support.simulator.cluster.mirrors import TABLE, MirrorScene

TIER = "full"

ORDERS = TopicPartition("orders", 0)


class MirrorCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.scene = self.enterContext(MirrorScene())
        self.old, self.new, self.get = self.scene.old, self.scene.new, self.scene.get

    def fill(self, topic: str, count: int, configs: dict[str, str] | None = None) -> None:
        if topic not in self.get(self.old.client.topics()):
            self.get(self.old.client.create_topic(topic, 1, 1, configs or {}))
        for number in range(0, count, 10):
            self.get(
                self.old.client.publish_many(
                    topic, [(f"k{n}", "v" * 50) for n in range(number, min(count, number + 10))]
                )
            )

    def follow(self, **options: Any) -> None:
        """Create the mirror, and let it copy for two rounds."""
        self.get(self.new.order("create", **options))
        self.scene.run_for(7.0)

    def refused(self, *accept: str) -> str:
        """The obstacles of a promotion that must not succeed."""
        status = self.get(self.new.promote(7.0, *accept))
        self.assertEqual(status["state"], "active", status["report"])
        self.get(self.new.order("promote", withdraw=True))
        return "\n".join(status["obstacles"])

    def promoted(self, *accept: str) -> str:
        """The report of a promotion that must succeed."""
        status = self.get(self.new.promote(15.0, *accept))
        self.assertEqual(status["state"], "promoted", status["obstacles"])
        return "\n".join(status["report"])

    def offsets(self, group: str) -> dict[TopicPartition, int]:
        return self.get(self.new.client.group_offsets(group))


class LogTests(MirrorCase):
    def test_a_compacted_topic_diverges(self) -> None:
        """If this failed, a source that has lost its tail and compacted the evidence would be promoted
        with other records."""
        scene, source = self.scene, self.scene.source
        self.fill("table", 1, TABLE)
        image = source.disk_image()
        self.get(self.old.client.publish("table", "lost", "v"))
        self.follow()

        async def lose_tail() -> None:
            source.restore(image)
            for _ in range(3):
                await self.old.pause(1.0)
                source.kill()
                source.start()
            writer = self.old.connect()
            await writer.publish("table", "other", "v" * 1024)
            while (0, 1) in await self.old.records("table"):
                await writer.publish("table", "other", "v" * 1024)
                await self.old.pause(1.0)

        scene.restart_mirror(lose_tail())
        self.assertEqual(self.refused(), "not being copied: table-0 [stopped]")
        (row,) = self.get(self.new.status())["partitions"]
        self.assertEqual(row["reason"], "the source was truncated to offset 1, and the mirror ends at 2")
        verification = self.get(self.new.verify("stopped", records=True))
        self.assertEqual(
            verification["obstacles"], ["records differ: table-0 (only the mirror has the record at offset 1)"]
        )

    def test_the_start_follows_only_the_source(self) -> None:
        """If this failed, retention or a client would delete records that the source has,
        or a promotion would overlook that."""
        source = self.scene.source
        source.settings = replace(source.settings, retention_check=1e6)  # as in Kafka, whose segments have a gigabyte
        source.kill()
        source.start()
        self.fill("orders", 60, {"retention.bytes": "2000", "segment.bytes": "1024"})
        self.fill("adopted", 0)
        self.get(self.new.client.create_topic("adopted", 1, 1))
        for side in (self.old, self.new):
            self.get(side.client.publish_many("adopted", [("k", "v", (), 1_700_000_000_000)] * 3))
        self.get(self.new.client.delete_records("adopted", 0, 2))
        self.get(self.new.order("create", groups=""))
        self.fill("orders", 200)
        self.scene.run_for(7.0)
        self.assertEqual(self.get(self.new.client.offsets("orders")), self.get(self.old.client.offsets("orders")))

        async def delete() -> None:
            with self.assertRaisesRegex(ClientError, "or is a mirror"):
                await self.new.client.delete_records("orders", 0, 250)

        self.get(delete())
        line = "the source has older records, which were deleted here: adopted-0 (offsets 0 to 1) [starts]"
        self.assertEqual(self.refused("starts:orders"), line)
        self.assertIn(f"accepted: {line}", self.promoted("starts:adopted"))

    def test_losses_block_and_stay_on_record(self) -> None:
        """If this failed, a promotion would pass over expired records,
        or count those from before the first copy as lost."""
        for topic in ("orders", "trimmed"):
            self.fill(topic, 10)
        self.fill("empty", 0)
        self.get(self.old.client.delete_records("trimmed", 0, 10))
        self.follow()

        async def expire() -> None:
            for topic in ("orders", "empty"):
                await self.old.client.publish_many(topic, [("k", "v")] * 20)
                await self.old.client.delete_records(topic, 0, 15)

        self.scene.restart_mirror(expire())
        line = (
            "records expired at the source before they were copied: "
            "empty-0 (15 offsets) and orders-0 (5 offsets) [losses]"
        )
        self.assertEqual(self.refused(), line)
        self.promoted("losses")
        self.scene.restart_mirror()
        self.assertIn(f"accepted: {line}", self.get(self.new.status())["report"])

    def test_a_pattern_that_matches_nothing(self) -> None:
        """If this failed, a mistyped --topics would be promoted,
        and clients would move to a cluster without their records."""
        self.fill("orders", 10)
        self.follow(topics="orders,payments")
        self.assertRegex(self.refused(), r"^no topic .* matches 'orders,payments' \[topics\]$")
        self.promoted("topics")

    def test_compaction_is_not_enabled_here(self) -> None:
        """If this failed, compaction would delete records before the next round resets the config,
        and no promotion would notice."""
        self.fill("orders", 10)
        self.follow()

        async def alter() -> None:
            with self.assertRaisesRegex(ClientError, "Set cleanup.policy there"):
                await self.new.client.alter_topic_configs("orders", {"cleanup.policy": "compact"})

        self.get(alter())

    def test_an_unknown_lag(self) -> None:
        """If this failed, an operator or an alert would take a source that is down for one that has nothing new."""
        self.fill("orders", 10)
        self.follow()

        def lag() -> tuple[bool, list[float]]:
            samples = self.scene.members["n1"].node.mirrors.samples()
            return self.get(self.new.status())["lag_known"], [
                row[2] for row in samples if row[0].endswith("lag_records")
            ]

        self.assertEqual(lag(), (True, [0]))
        self.scene.source.kill()
        self.scene.run_for(2.0)
        self.assertEqual(lag(), (False, []))

    def test_a_log_that_starts_inside_an_open_transaction(self) -> None:
        """If this failed, a partition whose source has not diverged would stop permanently."""
        self.fill("orders", 0)
        writer = self.old.connect(transactional_id="t")

        async def transact() -> None:
            async with writer.transaction():
                await writer.publish_many("orders", [("k", "v")] * 10)
                await self.old.client.delete_records("orders", 0, 4)
                await self.new.order("create")
                await self.old.pause(4.0)

        self.get(transact())
        self.promoted()
        self.assertEqual(self.get(self.new.client.offsets("orders")), {0: (4, 11)})
        self.assertEqual(self.get(self.new.records("orders")), self.get(self.old.records("orders")))

    def test_active_clients_are_named(self) -> None:
        """If this failed, a forgotten producer or a consumer that assigns its partitions would not block a
        promotion, or not by name."""
        for topic in ("orders", "heartbeats"):
            self.fill(topic, 100)

        async def work() -> None:
            for offset in range(20):
                await self.old.client.publish("heartbeats", "k", "v")
                await self.old.commit("job", ORDERS, offset)
                await self.old.pause(1.0)

        self.old.begin(work())
        self.follow()
        expected = [
            "groups have committed offsets at the source in the last 5 seconds: job [commits]",
            "topics have received records at the source in the last 5 seconds: heartbeats [producers]",
        ]
        self.assertEqual(self.refused("lag").splitlines(), expected)
        self.assertEqual(self.get(self.new.verify("lag", "commits", "producers", records=True))["obstacles"], [])
        self.promoted()
        self.assertEqual(self.offsets("job"), {ORDERS: 19})


class GroupTests(MirrorCase):
    def test_the_writer_of_an_offset_is_stored(self) -> None:
        """If this failed, a restart would hide a rewind at the source,
        or a consumer that has moved would be set back."""
        self.fill("orders", 100)
        for group in ("moved", "rewound", "moved and rewound", "newline\n"):
            self.get(self.old.commit(group, ORDERS, 40))
        self.follow()
        self.scene.do(self.new.commit("moved", ORDERS, 100), self.new.commit("moved and rewound", ORDERS, 100))
        self.scene.restart_mirror(
            self.old.commit("rewound", ORDERS, 20), self.old.commit("moved and rewound", ORDERS, 20)
        )
        report = self.promoted()
        self.assertIn("compared: 4 offsets of 4 groups", report)
        self.assertIn("note: groups have committed here, and keep their offsets: moved", report)
        expected = {"moved": 100, "rewound": 20, "moved and rewound": 20, "newline\n": 40}
        self.assertEqual({group: self.offsets(group)[ORDERS] for group in expected}, expected)

    def test_members_in_the_target_cluster(self) -> None:
        """If this failed, a group that reads another topic here would get no offsets,
        or members would lose theirs unnoticed."""
        self.fill("orders", 100)
        self.get(self.new.client.create_topic("payments", 1, 1))
        self.scene.do(self.old.commit("shop", ORDERS, 40), self.old.commit("trial", ORDERS, 90))
        members = [self.get(self.new.client.consume("payments", group="shop", auto_commit=False))]
        self.get(members[0].poll(timeout=1.0))
        self.follow()
        members.append(self.get(self.new.client.consume("orders", group="trial", auto_commit=False)))
        self.scene.do(members[1].poll(timeout=1.0), self.old.commit("trial", ORDERS, 20))
        line = (
            "groups have members here, so they do not get the source's offsets: trial (orders-0: "
            "90 here, 20 at the source) [offsets]"
        )
        self.assertEqual(self.refused(), line)
        self.get(members[1].close())
        self.promoted()
        self.assertEqual((self.offsets("shop"), self.offsets("trial")), ({ORDERS: 40}, {ORDERS: 20}))

    def test_offsets_that_cannot_be_copied(self) -> None:
        """If this failed, a promotion would open a topic with a group that is not where the source has it."""
        self.fill("orders", 100)
        self.scene.do(self.old.commit("deleted", ORDERS, 40), self.old.commit("beyond", ORDERS, 150))
        self.follow()
        self.scene.do(
            self.old.client.delete_group("deleted"),
            self.new.commit("both", ORDERS, 70),
            self.old.commit("both", ORDERS, 30),
        )
        expected = {
            "groups have copied offsets that the source no longer has: deleted (orders-0) [offsets]",
            "groups are ahead of the source, with offsets of unknown origin: both (orders-0: "
            "70 here, 30 at the source) [offsets]",
            "groups are beyond the end of a partition at the source: beyond (orders-0: 150) [offsets]",
        }
        self.assertEqual(set(self.refused().splitlines()), expected)
        self.scene.do(self.new.client.delete_group("deleted"), self.new.commit("both", ORDERS, 80))
        self.promoted("offsets:beyond")

    def test_a_promoted_topic_stays_promoted(self) -> None:
        """If this failed, the second wave of a migration would close the topics of the first,
        and rewind their groups."""
        for topic in ("orders", "payments"):
            self.fill(topic, 100)
        self.get(self.old.commit("billing", ORDERS, 40))
        self.follow(topics="orders")
        self.promoted()
        self.get(self.new.commit("billing", ORDERS, 100))
        self.follow()
        status = self.get(self.new.status())
        self.assertEqual([row["topic"] for row in status["partitions"]], ["payments"])
        self.assertIn("--readopt: orders", status["notes"][0])
        self.follow(readopt=True)
        self.assertEqual(len(self.get(self.new.status())["partitions"]), 2)
        self.assertIn("billing (orders-0: 100 here, 40 at the source)", self.refused())
