"""Transactional producers in both protocol versions: the end of a transaction, fencing,
and what consumers see meanwhile."""

from collections.abc import Callable, Iterator
from typing import Any

from nebula.records.batch import TRANSACTIONAL
from tests.support.apis import Api
from tests.system.interop.cases.base import Answers, Body, Case, batch, offsets, produce, topic

ACCEPTED: dict[str, str] = {}
TOPIC, GROUP = "transacted", "transacted"
PLACES = [{"name": TOPIC, "partitions": [0]}]


def begun(name: str, **overrides: Any) -> Body:
    body = {"transactional_id": name, "transaction_timeout_ms": 60_000, "producer_id": -1, "producer_epoch": -1}
    return {**body, **overrides}


def by(name: str, later: int = 0, prefix: str = "", **overrides: Any) -> Callable[[Answers], Body]:
    """A request of the producer that took the id `name` over; `later`: by how much its epoch has changed since."""

    def body(answers: Answers) -> Body:
        known = answers[f"{name} begins"]
        identity = {
            "transactional_id": name,
            "producer_id": known["producer_id"],
            "producer_epoch": known["producer_epoch"] + later,
        }
        return {prefix + key: value for key, value in {**identity, **overrides}.items()}

    return body


def written(name: str, sequence: int, later: int = 0, attributes: int = TRANSACTIONAL) -> Callable[[Answers], Body]:
    """A publish of that producer."""

    def body(answers: Answers) -> Body:
        producer = by(name, later)(answers)
        records = batch(
            b"x",
            producer_id=producer["producer_id"],
            producer_epoch=producer["producer_epoch"],
            base_sequence=sequence,
            attributes=attributes,
        )
        return {**produce(records, TOPIC), "transactional_id": name if attributes else None}

    return body


def committed(name: str, **options: Any) -> Callable[[Answers], Body]:
    part = {"partition_index": 0, "committed_offset": 3, "committed_leader_epoch": -1, "committed_metadata": ""}
    topics = [{"name": TOPIC, "partitions": [part]}]
    return by(name, group_id=GROUP, generation_id=-1, member_id="", group_instance_id=None, topics=topics, **options)


def read() -> Iterator[tuple[int, int, Body]]:
    """The requests for committed records and stable offsets."""
    yield 2, 5, {**offsets(-1, TOPIC), "isolation_level": 1}
    for stable in (True, False):
        topics = [{"name": TOPIC, "partition_indexes": [0]}]
        yield Api.OffsetFetch, 7, {"group_id": GROUP, "topics": topics, "require_stable": stable}


def cases() -> Iterator[Case]:
    yield "a topic for transactions", Api.CreateTopics, 5, topic(TOPIC)
    yield from _refusals()
    yield from _older()
    yield from _newer()
    yield from _by_topic_id()


def _refusals() -> Iterator[Case]:
    for version in (3, 5):
        yield f"an empty transactional id v{version}", Api.InitProducerId, version, begun("")
        yield (
            f"a long timeout v{version}",
            Api.InitProducerId,
            version,
            begun("refused", transaction_timeout_ms=900_001),
        )
        yield f"no timeout v{version}", Api.InitProducerId, version, begun("refused", transaction_timeout_ms=0)
    identity = {"transactional_id": "nobody", "producer_id": 5, "producer_epoch": 0}
    for version in (1, 3, 5):
        yield f"end of an unknown id v{version}", Api.EndTxn, version, {**identity, "committed": True}
    yield (
        "partitions of an unknown id",
        Api.AddPartitionsToTxn,
        3,
        {f"v3_and_below_{k}": v for k, v in {**identity, "topics": PLACES}.items()},
    )
    yield "offsets of an unknown id", Api.AddOffsetsToTxn, 3, {**identity, "group_id": GROUP}
    yield "describe an unknown id", Api.DescribeTransactions, 0, {"transactional_ids": ["nobody"]}


def _older() -> Iterator[Case]:
    """The requests of librdkafka."""
    name = "older"
    yield f"{name} begins", Api.InitProducerId, 4, begun(name)
    yield "commit nothing", Api.EndTxn, 3, by(name, committed=True)
    yield "abort nothing", Api.EndTxn, 3, by(name, committed=False)
    for version in (9, 11):
        yield f"a partition that was not added v{version}", Api.Produce, version, written(name, 0)
    strange = [*PLACES, {"name": "never-made", "partitions": [0]}]
    yield "add an unknown topic", Api.AddPartitionsToTxn, 3, by(name, prefix="v3_and_below_", topics=strange)
    for version in (0, 3):
        yield f"add v{version}", Api.AddPartitionsToTxn, version, by(name, prefix="v3_and_below_", topics=PLACES)
        yield (
            f"add with an old epoch v{version}",
            Api.AddPartitionsToTxn,
            version,
            by(name, -1, "v3_and_below_", topics=PLACES),
        )
    yield "publish in it", Api.Produce, 11, written(name, 0)
    yield "publish in it again", Api.Produce, 11, written(name, 0)
    yield "publish outside of it", Api.Produce, 11, written(name, 1, attributes=0)
    yield "add offsets", Api.AddOffsetsToTxn, 3, by(name, group_id=GROUP)
    yield "commit offsets in it", Api.TxnOffsetCommit, 3, committed(name)
    for number, (api, version, body) in enumerate(read()):
        yield f"while it is open {number}", api, version, body
    yield "commit", Api.EndTxn, 3, by(name, committed=True)
    yield "commit again", Api.EndTxn, 3, by(name, committed=True)
    yield "abort what is committed", Api.EndTxn, 3, by(name, committed=False)
    for number, (api, version, body) in enumerate(read()):
        yield f"when it is committed {number}", api, version, body
    yield "open another", Api.AddPartitionsToTxn, 3, by(name, prefix="v3_and_below_", topics=PLACES)
    yield "take the id over", Api.InitProducerId, 4, begun(name)
    for version in (1, 3):
        yield f"end after that v{version}", Api.EndTxn, version, by(name, committed=True)
    yield "publish after that", Api.Produce, 11, written(name, 1)
    for version in (3, 4):
        yield (
            f"go on after that v{version}",
            Api.InitProducerId,
            version,
            lambda answers: begun(**_named(by(name)(answers))),
        )


def _named(producer: Body) -> Body:
    return {
        "name": producer["transactional_id"],
        "producer_id": producer["producer_id"],
        "producer_epoch": producer["producer_epoch"],
    }


def _newer() -> Iterator[Case]:
    """The requests of Java's clients where `transaction.version` is 2."""
    name = "newer"
    yield f"{name} begins", Api.InitProducerId, 5, begun(name)
    yield "v5: commit nothing", Api.EndTxn, 5, by(name, committed=True)
    yield "v5: abort nothing", Api.EndTxn, 5, by(name, committed=False)
    yield "v5: publish", Api.Produce, 12, written(name, 0, 1)
    yield "v5: commit offsets", Api.TxnOffsetCommit, 5, committed(name, later=1)
    yield "v5: commit", Api.EndTxn, 5, by(name, 1, committed=True)
    yield "v5: commit again", Api.EndTxn, 5, by(name, 1, committed=True)
    yield "v5: abort what is committed", Api.EndTxn, 5, by(name, 1, committed=False)
    yield "v5: two epochs ago", Api.EndTxn, 5, by(name, 0, committed=True)
    yield "v5: publish with the old epoch", Api.Produce, 12, written(name, 1, 1)
    yield "v5: publish not from 0", Api.Produce, 12, written(name, 1, 2)
    yield "v5: publish from 0", Api.Produce, 12, written(name, 0, 2)
    yield "v5: abort", Api.EndTxn, 5, by(name, 2, committed=False)
    yield "v5: go on after an error", Api.InitProducerId, 5, lambda answers: begun(**_named(by(name, 3)(answers)))
    yield "v5: go on again", Api.InitProducerId, 5, lambda answers: begun(**_named(by(name, 3)(answers)))


def _by_topic_id() -> Iterator[Case]:
    """TxnOffsetCommit 6 (KIP-1319), and version 5 for the error codes that differ."""
    name, group = "by id", "transacted by id"
    part = {"partition_index": 0, "committed_offset": 4, "committed_leader_epoch": -1, "committed_metadata": ""}

    def commit(member: str = "", later: int = 0, *, known: bool = True, **overrides: Any) -> Callable[[Answers], Body]:
        def body(answers: Answers) -> Body:
            topic_id = answers["v6: the topic's id"]["topics"][0]["topic_id"]
            topics = [{"name": "never-made", "topic_id": b"\1" * 16, "partitions": [part]}]
            if known:
                topics.append(
                    {"name": TOPIC, "topic_id": topic_id, "partitions": [part, {**part, "partition_index": 9}]}
                )
            epoch = answers["v6: a member joins"]["member_epoch"] + later if member else -1
            identity = {"group_id": group, "generation_id": epoch, "member_id": member, "group_instance_id": None}
            return by(name, **{**identity, **overrides}, topics=topics)(answers)

        return body

    joining = {
        "group_id": group, "member_id": "m", "member_epoch": 0, "instance_id": None, "rack_id": None,
        "rebalance_timeout_ms": 60_000,
        "subscribed_topic_names": ["never-made"], "subscribed_topic_regex": None, "server_assignor": None,
        "topic_partitions": [],
    }  # fmt: skip
    yield "v6: the topic's id", Api.Metadata, 12, {"topics": [{"name": TOPIC}], "allow_auto_topic_creation": False}
    yield "v6: a member joins", Api.ConsumerGroupHeartbeat, 1, joining
    yield f"{name} begins", Api.InitProducerId, 5, begun(name)
    yield "v6: only an unknown id", Api.TxnOffsetCommit, 6, commit(known=False)
    for version in (5, 6):
        yield f"v{version}: offsets without a member", Api.TxnOffsetCommit, version, commit()
        yield f"v{version}: offsets of a member", Api.TxnOffsetCommit, version, commit("m")
        yield f"v{version}: offsets with a later member epoch", Api.TxnOffsetCommit, version, commit("m", 1)
        yield f"v{version}: offsets with an earlier member epoch", Api.TxnOffsetCommit, version, commit("m", -1)
        yield f"v{version}: offsets of an unknown member", Api.TxnOffsetCommit, version, commit("x")
        yield (
            f"v{version}: offsets of an unknown group",
            Api.TxnOffsetCommit,
            version,
            commit("m", group_id="never joined"),
        )
    yield "v6: commit", Api.EndTxn, 5, by(name, committed=True)
