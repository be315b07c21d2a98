"""IDs and versions with concurrent senders, lost responses, kills and failovers, judged by their history."""

from collections import Counter, defaultdict
from functools import partial
from unittest.mock import patch

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.conditions.other_partitions import IdClaim
from nebula.client import Conflict, Version
from nebula.client.core.producing.conditions import ConditionalBatch
from nebula.client.core.producing.sender import Sender
from nebula.errors import ConnectionLost, DeliveryError
from nebula.records.partitioner import partition_of
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.users import User

TIER = "quick"
SEEDS = range(1, 4)
TOPIC = "events"


def losing_responses(rng):
    """Let producers lose one in seven responses."""
    answered = Sender._answered

    def lose_some(sender, plan, promise):
        if rng.random() < 1 / 7:
            promise = sender._loop.promise()
            promise.reject(ConnectionLost("the response was lost"))
        answered(sender, plan, promise)

    return patch.object(Sender, "_answered", lose_some)


class ConditionSceneTests(SynchronousTestCase):
    def play(self, seed, send):
        """Let four users call `send` while leaders are killed. Return the log, and each value's offset or error."""
        outcomes = {}
        with Scene(seed) as scene:
            scene.do(scene.admin.create_topic(TOPIC, 1, 3))
            users, is_over = [User(scene, f"user{number}") for number in range(4)], []

            async def work(user):
                await user.client.publish(TOPIC, "other", "ordinary")
                turn = 0
                while not is_over:
                    turn += 1
                    ordinary = user.client.publish(TOPIC, "other", "ordinary") if user.name == "user0" else None
                    for value, pending in send(scene, user, f"{user.name}-{turn}"):
                        try:
                            outcomes[value] = await pending
                        except (Conflict, DeliveryError) as error:
                            outcomes[value] = error
                    if ordinary is not None:
                        await ordinary
                    await user.pause(scene.rng.random() * 0.1)

            def leader():
                nodes = (each for each in scene.members.values() if each.node is not None)
                return next((each for each in nodes if self.leads(each.node)), None)

            async def read():
                return [record async for record in await scene.admin.consume(TOPIC, until_end=True)]

            with losing_responses(scene.rng):
                for user in users:
                    user.begin(work(user))
                for fault in "kill", "cut_power", "kill":
                    scene.run_for(1 + scene.rng.random())
                    scene.wait("a node leads", leader)
                    getattr(leader(), fault)()
                    scene.run_for(2)
                scene.run_for(2)
                is_over.append(True)
                scene.wait("the users are done", lambda: not any(user.works for user in users))
            (log,) = scene.do(read())
        self.assertEqual([record.offset for record in log], list(range(len(log))))
        return [record for record in log if record.key != b"other"], outcomes

    def leads(self, node):
        replica = node.replicas.by_name.get((TOPIC, 0))
        return replica is not None and replica.serving

    def test_each_id_once(self):
        """If this failed, a race, a lost response or a failover would store an ID twice, or misreport its place."""
        for seed in SEEDS:
            ids = {}

            def send(scene, user, name, ids=ids):
                for number in range(scene.rng.choice([1, 4])):
                    value = f"{name}-{number}"
                    ids[value] = str(scene.rng.randint(max(0, len(ids) // 2 - 40), len(ids) // 2 + 3))
                    yield value, user.client.publish(TOPIC, "k", value, id=ids[value])

            log, outcomes = self.play(seed, lambda *call, send=send: list(send(*call)))
            stored = {ids[record.text()]: record for record in log}
            self.assertEqual(len(stored), len(log))
            for value, outcome in outcomes.items():
                first = stored[ids[value]]
                self.assertEqual(outcome, {"partition": 0, "offset": first.offset, "duplicate": first.text() != value})
            self.assertGreater(min(len(log), len(outcomes) - len(log)), 50)

    def test_one_winner_for_each_version(self):
        """If this failed, two appends would win with one version, or one would conflict with its own write."""
        for seed in SEEDS:
            versions, known = {}, defaultdict(int)

            def send(scene, user, name, versions=versions, known=known):
                topic_id, calls = user.client._core.cluster.metadata.topic_id(TOPIC), []

                def learn(results, key):
                    known[key] = max(known[key], results[-1]["offset"] + 1)
                    return results

                for key in scene.rng.sample("abcd", 2):
                    versions[value := f"{name}-{key}"] = known[key]
                    events, version = [(key, value)] * scene.rng.choice([1, 3]), Version(topic_id, 0, known[key])
                    pending = user.client.publish_many(TOPIC, events, if_version=version)
                    calls.append((value, pending.addCallback(learn, key)))
                return calls

            log, outcomes = self.play(seed, send)
            offsets, last = defaultdict(list), defaultdict(lambda: -1)
            for record in log:
                if record.text() not in offsets:
                    self.assertLess(last[record.key], versions[record.text()])
                offsets[record.text()].append(record.offset)
                last[record.key] = record.offset
            for value, outcome in outcomes.items():
                reported = [] if isinstance(outcome, Conflict) else [each["offset"] for each in outcome]
                self.assertEqual(offsets[value], reported, value)
            counts = Counter(map(type, outcomes.values()))
            self.assertGreater(min(counts[list], counts[Conflict]), 20)


class BatchingTests(SynchronousTestCase):
    def batch_sizes(self, callers):
        """The records in each request of callers that each publish 20 IDs, with a short pause after each."""
        sizes, conditions = [], ConditionalBatch.conditions

        def note_size(batch):
            sizes.append(len(batch.rows))
            return conditions(batch)

        async def publish(caller):
            for number in range(20):
                await user.client.publish(TOPIC, "k", "v", id=f"{caller}-{number}")
                await user.pause(0.0001 * (caller + 1))

        with Scene() as scene, patch.object(ConditionalBatch, "conditions", note_size):
            scene.do(scene.admin.create_topic(TOPIC, 1, 3))
            user = User(scene, "user")
            scene.do(*[Deferred.fromCoroutine(publish(caller)) for caller in range(callers)])
        return sizes

    def test_callers_share_a_batch(self):
        """If this failed, concurrent callers would form groups that take turns, and each wait for two round trips."""
        self.assertGreaterEqual(self.batch_sizes(4).count(4), 18)


class AddedPartitionSceneTests(SynchronousTestCase):
    """IDs from two senders, of which only one knows of an added partition."""

    def setUp(self):
        self.scene = scene = self.enterContext(Scene())
        scene.do(scene.admin.create_topic(TOPIC, 1, 3))
        self.senders = [User(scene, name) for name in ("old", "new")]
        scene.do(self.senders[0].client.publish(TOPIC, "other", "v", id="old"))
        self.old_topic = scene.members["n1"].node.view.topic(TOPIC)
        scene.do(scene.admin.add_partitions(TOPIC, 2))
        self.key = next(key for key in "abcdefgh" if partition_of(key.encode(), 2))
        scene.do(self.senders[1].client.publish(TOPIC, self.key, "v", id="new"))

    def race(self):
        """Let both send each of ten IDs at the same time. Return how many copies of each are stored."""
        copies = []
        for number in range(10):
            results = self.scene.do(*(each.client.publish(TOPIC, self.key, "v", id=number) for each in self.senders))
            copies.append(len({(each["partition"], each["offset"]) for each in results}))
            self.assertEqual([each["duplicate"] for each in results].count(False), copies[-1])
        return copies

    def test_simultaneous_senders(self):
        """If this failed, both partitions would store an ID, because each has asked before the other stored it."""
        self.assertEqual(self.race(), [1] * 10)

    def test_the_race_happens(self):
        """If this failed, the previous test would pass without the claims."""
        with patch.object(IdClaim, "ids", property(lambda _self: (), lambda _self, _ids: None)):
            self.assertIn(2, self.race())

    def test_a_leader_that_does_not_know_the_partition(self):
        """If this failed, a leader could deny having an ID, and then store it without asking the new partition."""
        scene, (old, new) = self.scene, self.senders
        nodes = [each.node for each in scene.members.values()]
        leaders = [next(node for node in nodes if node.replicas.by_name[TOPIC, number].serving) for number in (0, 1)]
        self.assertIsNot(*leaders)
        with patch.object(leaders[0].view, "topic", lambda *_arguments: self.old_topic):
            waiting = new.client.publish(TOPIC, self.key, "v", id="a")
            scene.run_for(0.5)
            (first,) = scene.do(old.client.publish(TOPIC, self.key, "v", id="a"))
        self.assertEqual(scene.do(waiting), [first | {"duplicate": True}])


class MovedIdSceneTests(SynchronousTestCase):
    def test_a_sender_that_knows_more_partitions_than_the_leader(self):
        """If this failed, an ID that moves between two old partitions would be stored again by a lagging leader."""
        key = next(each for each in map(b"%d".__mod__, range(99)) if partition_of(each, 3) != partition_of(each, 5) < 3)
        with Scene() as scene:
            scene.do(scene.admin.create_topic(TOPIC, 3, 3))
            old, new = (User(scene, name).client for name in ("old", "new"))
            (first,) = scene.do(old.publish(TOPIC, key, "v", id="a"))
            scene.do(old.publish(TOPIC, key, "v", partition=(moved_to := partition_of(key, 5)), id="b"))
            nodes = [each.node for each in scene.members.values()]
            view = next(node for node in nodes if node.replicas.by_name[TOPIC, moved_to].serving).view
            old_topic = view.topic(TOPIC)
            scene.do(scene.admin.add_partitions(TOPIC, 5))
            scene.do(new.publish(TOPIC, key, "v", partition=4))
            with patch.object(view, "topic", lambda *_arguments: old_topic):  # until the controller is asked
                confirm = view.confirm_state

                def catch_up():
                    view.topic = partial(type(view).topic, view)
                    return confirm()

                with patch.object(view, "confirm_state", catch_up):
                    self.assertEqual(scene.do(new.publish(TOPIC, key, "v", id="a")), [first | {"duplicate": True}])
