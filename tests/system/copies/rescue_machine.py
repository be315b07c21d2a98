"""The state machine of `nebula log rescue`. Records get new offsets, so it compares their sequences."""

import re
import shutil
import time
from contextlib import nullcontext, suppress
from datetime import timedelta
from unittest import mock
from urllib.error import HTTPError

from hypothesis import strategies as st
from hypothesis.stateful import initialize, rule

from nebula.backup.cluster_access import ClusterAccess
from nebula.backup.rescue import OffsetTranslation, Rescue
from nebula.model import TopicPartition
from nebula.records.record import build_batch
from nebula.records.schedules import DELIVERY_ID, schedule_topic
from tests.cli.running import Ran
from tests.system.copies.contents import GROUP, SCHEMAS, Contents, schemas_of
from tests.system.copies.machines import CopyMachine, changes
from tests.system.copies.world import LOG, TABLE, Killed, at_call, kill

LOG_CONFIGS = {
    "usual": {},
    "no timestamps": {},
    "identical records": {},
    "append time": {"message.timestamp.type": "LogAppendTime"},
    "large records": {"max.message.bytes": "5000000"},
}
EXISTING_CONFIGS = {
    "usual": {},
    "grown": {},
    "compacted": {"cleanup.policy": "compact"},
    "small": {"retention.bytes": "1000000000"},
}
LIMITS = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1", "max.message.bytes": "1048588"}
"""Defaults that decide which records a topic keeps."""
OVERRIDES = [
    [],
    ["-c", "cleanup.policy=never"],
    ["-c", "remote.storage.enable=true"],
    ["-c", "cleanup.policy=delete"],
    ["-c", "retention.ms=30d"],
]
MAY_REPEAT = "publishes them again"
MAY_SHARE = "its ID may name another schema"


def _rows(contents: Contents, topic: str) -> dict[int, tuple]:
    """The records of a topic's first partition, by offset."""
    records = contents[topic].records if topic in contents else {}
    return {offset: row for (partition, offset), row in sorted(records.items()) if partition == 0}


def _is_subsequence(part: list, sequence: list) -> bool:
    rest = iter(sequence)
    return all(each in rest for each in part)


class Rescues(CopyMachine):
    """One data directory is rescued again and again, into a cluster that applications use meanwhile."""

    drawn = changes(
        *((name, TABLE) for name in ("update", "delete_keys")),
        *((name, LOG) for name in ("write", "transact", "abort", "trim")),
        ("compact",),
        ("expire_tombstones",),
    )

    @initialize(
        drawn=drawn,
        kind=st.sampled_from(sorted(LOG_CONFIGS)),
        has_undecided=st.booleans(),
        existing=st.sampled_from([None, "same", *EXISTING_CONFIGS]),
        is_deleted=st.booleans(),
    )
    def begin(self, drawn, kind, has_undecided, existing, is_deleted=False) -> None:
        world = self.world
        old = world.live = world.start(world.new_site())
        self.apply([("create", LOG), ("create", TABLE), ("register",), *drawn, ("write", TABLE)])
        if is_deleted:
            self.apply([("delete_subjects",), ("compact_schemas",)])
        if LOG_CONFIGS[kind]:
            old.client.alter_topic_configs(LOG, LOG_CONFIGS[kind])
        if kind == "large records":
            old.client.publish(LOG, "large", bytes(2_000_000))
        if kind == "identical records":
            old.client.delete_records(LOG, 0, old.client.offsets(LOG)[0][1])
        if kind == "no timestamps":  # Kafka's clients can send them
            batch = build_batch([(b"undated", b"%d" % when, (), when) for when in (-1, -5000)])
            ClusterAccess(old.client).restore_batches(TopicPartition(LOG, 0), bytes(batch))
        self.undecided = old.client.offsets(LOG)[0][1] if has_undecided else None
        """The offset of the record whose transaction is open in the directory."""
        with world.transaction(LOG, is_aborted=False) if has_undecided else nullcontext():
            if kind == "identical records":
                old.client.publish_many(LOG, [("same", "same", (), int(time.time() * 1000))] * 6)
            else:
                world.write(LOG)
            # On the node's event loop, so that the copy is what a crash would leave. Its threads still rename files.
            vanishing = shutil.ignore_patterns("*.tmp")
            old.broker._call(lambda: shutil.copytree(old.folder, world.folder / "saved", ignore=vanishing))
        self.source = old.contents()
        world.register()  # the survivor lags, so the directory lacks this schema
        self.directory = str(next((world.folder / "saved").rglob("identity.json")).parent)
        world.stop(old)
        world.live = world.start(world.new_site())
        if existing:
            configs = self.source[LOG].configs if existing == "same" else EXISTING_CONFIGS[existing]
            world.live.client.create_topic(LOG, 2 if existing == "grown" else 1, 1, configs)
        self.is_rescued = self.has_reused_id = False
        self.may_refuse = bool(existing) or has_undecided
        """False while nothing can keep a run from publishing every record."""
        self.published: dict[str, list[tuple]] = {LOG: [], TABLE: []}
        """By topic, the records that all runs have published, including those that were deleted since."""

    def run_command(self, *options: str) -> Ran:
        """Run the command. Whatever its status, it may only continue the sequence of the source's records."""
        site, result = self.world.live, Ran(1, "", "killed")
        before = site.contents()
        with suppress(Killed):
            result = site.run("log", "rescue", self.directory, *options)
        after = site.contents()
        self.require(schemas_of(before).items() <= schemas_of(after).items(), "a schema has changed", result)
        for topic, published in self.published.items():
            old, wanted = _rows(before, topic), list(_rows(self.source, topic).values())
            if not any(row in wanted for row in old.values()) and (MAY_REPEAT in result.err or result.err == "killed"):
                published.clear()
            published += [row for offset, row in _rows(after, topic).items() if offset not in old]
            keys = [row[0] for row in published]
            self.require(_is_subsequence(published, wanted), "repeated or changed records", (topic, keys, result))
        return result

    @rule(drawn=st.none() | drawn, override=st.sampled_from(OVERRIDES), has_undecided=st.booleans())
    def rescue(self, drawn=None, override=(), has_undecided=False) -> None:
        site = self.world.live
        if drawn and all(self.published.values()) and "compact" in site.contents()[TABLE].configs.values():
            self.apply(drawn)
            self.may_refuse = True
        before = site.contents()
        result = self.run_command("--yes", *override, *["--undecided"] * has_undecided)
        copy = site.contents()
        for topic in before.keys() & copy.keys():
            for name, value in before[topic].configs.items():
                is_named = (
                    f"{name} from {value}" in result.err or f"{topic}: an earlier rescue was interrupted" in result.err
                )
                self.require(is_named or copy[topic].configs.get(name) == value, "a config has changed", (name, result))
        if SCHEMAS in copy and "cleanup.policy=delete" in override:
            is_named = "cleanup.policy=compact" in result.err
            self.require(is_named or "compact" in copy[SCHEMAS].configs.values(), "schemas can expire", result)
        if result.code:
            self.require(
                override or (self.may_refuse and re.search(r"except for .*-0", result.err)), "rescue failed", result
            )
            return
        self.is_rescued = True
        schemas = [list(_rows(contents, SCHEMAS).values()) for contents in (self.source, before)]
        if self.has_reused_id and not _is_subsequence(schemas[0], schemas[1]):
            self.require(MAY_SHARE in result.err, "an ID names two schemas", result)
        self.require(schemas_of(self.source).items() <= schemas_of(copy).items(), "other schemas", result)
        for topic, published in self.published.items():
            counts = len(copy[topic].starts), len(self.source[topic].starts)
            self.require(
                counts[0] == counts[1] or f"{topic} has {counts[0]} part" in result.err, "other partitions", result
            )
            left_out = self.undecided if topic == LOG and not has_undecided else None
            expected = [row for offset, row in _rows(self.source, topic).items() if offset != left_out]
            self.require(_is_subsequence(expected, published), "records are missing", (topic, result))
            for name, value in (LIMITS | self.source[topic].configs).items():
                is_named = f"{name}={value}" in result.err or any(each.startswith(name) for each in override)
                self.require(
                    is_named or (LIMITS | copy[topic].configs).get(name) == value,
                    "other configs",
                    (topic, name, result),
                )

    @rule(is_deleted=st.booleans())
    def register(self, is_deleted=False) -> None:
        """Producers register their schemas. Before a rescue, nothing keeps them from getting the source's IDs."""
        try:
            self.world.register()
        except HTTPError as refused:
            return self.require(b"if it was interrupted, rerun it" in refused.read(), "registry refuses", refused)
        if not self.is_rescued:
            if is_deleted and self.world.reused_ids == [1]:
                self.world.delete_subjects()
            self.has_reused_id |= 1 in self.world.reused_ids
            self.world.reused_ids.clear()
            self.may_refuse = True
        return self.apply([])

    @rule()
    def compact_schemas(self) -> None:
        self.world.compact_schemas()
        self.may_refuse = True

    @rule(killed_at=st.integers(0, 12))
    def interrupt(self, killed_at) -> None:
        with at_call(OffsetTranslation, "published", killed_at, kill):
            self.run_command("--yes")

    @rule()
    def rescue_behind_a_transaction(self) -> None:
        """An application's open transaction hides the records of the first run from the second."""
        site = self.world.live
        if LOG in site.client.topics() and not self.published[LOG]:
            self.may_refuse, end = True, site.client.offsets(LOG)[0][1]
            with (
                self.world.transaction(LOG, is_aborted=True),
                mock.patch("nebula.backup.rescue.TRANSACTION_WAIT_S", 0.2),
            ):
                results = [site.run("log", "rescue", self.directory, "--yes") for _ in range(2)]
            copy = site.contents()
            self.published[LOG] += [row for offset, row in _rows(copy, LOG).items() if offset >= end]
            self.published[TABLE] = self.published[TABLE] or list(_rows(copy, TABLE).values())
            expected = list(_rows(self.source, LOG).values())
            self.require(_is_subsequence(self.published[LOG], expected), "repeated records", results)

    @rule()
    def rescue_twice_at_once(self) -> None:
        """A second run publishes between the first one's comparison and its first record, which must not succeed."""
        site, command = self.world.live, ("log", "rescue", self.directory, "--yes", "-t", LOG, "--to", "twice")
        with at_call(Rescue, "_publish", 0, lambda: site.run(*command)):
            result = site.run(*command)
        self.require(result.code == 1 and "are repeated" in result.err, "repeated records are not named", result)
        site.client.delete_topic("twice")

    @rule()
    def raise_the_size_limit(self) -> None:
        """Follow the advice for a record that is too large."""
        if LOG in self.world.live.client.topics() and self.run_command("--yes").code:
            self.world.live.client.alter_topic_configs(LOG, LOG_CONFIGS["large records"])
            self.rescue()


class OlderCopies(CopyMachine):
    """A backup is restored, and a rescue adds the newer records. It must name what stays as the backup had it."""

    drawn = changes(
        *((name, TABLE) for name in ("update", "delete_keys")),
        *((name, LOG) for name in ("write", "transact", "commit")),
        ("register",),
        ("delete_subjects",),
        ("compact_schemas",),
        ("compact",),
        ("expire_tombstones",),
    )

    @rule(
        drawn=drawn,
        schedule=st.sampled_from(["pending", "cancelled", "delivered"]),
        in_copy=st.lists(st.sampled_from([("register",), ("delete_subjects",)]), max_size=2),
    )
    def restore_and_rescue(self, drawn, schedule, in_copy=()) -> None:
        world = self.world
        world.schema_ids.clear()  # each step has its own source
        old = world.live = world.start(world.new_site())
        self.apply([("create", LOG), ("create", TABLE), ("register",), ("commit", LOG)])
        for topic in (LOG, TABLE, SCHEMAS):  # the clocks of the clusters advance, and that of the command does not
            old.client.alter_topic_configs(topic, {"message.timestamp.after.max.ms": 1 << 40})
        old.client.publish(LOG, "k", "later", at=timedelta(days=30), schedule_id="reminder")
        old.run("backup", "create", f"{old.folder}-backup")
        self.apply(drawn)
        if schedule == "cancelled":
            old.client.cancel_schedule(LOG, "reminder")
        new = world.start(world.new_site())
        new.run("backup", "restore", f"{old.folder}-backup")
        world.live = new
        self.apply(in_copy)
        if schedule == "delivered":
            old.broker.advance(days=31)
            new.broker.advance(days=40)
        source = old.contents()
        world.stop(old)
        result = new.run("log", "rescue", str(next(old.folder.rglob("identity.json")).parent), "--yes")
        copy = new.contents()
        world.stop(new)
        deliveries = [row for row in _rows(copy, LOG).values() if DELIVERY_ID in dict(row[2])]
        self.require(len(deliveries) <= 1, "a scheduled record is repeated", result)
        has_deleted = ("delete_subjects",) in in_copy and "registry differs" in result.err
        if result.code:
            self.require(has_deleted or "-0 (it has some of them" in result.err, "rescue failed", result)
            return
        self.require(list(_rows(source, LOG).values()) == list(_rows(copy, LOG).values()), "other records", result)
        self.require(has_deleted or schemas_of(source).items() <= schemas_of(copy).items(), "other schemas", result)
        for topic in (TABLE, schedule_topic(LOG)):
            wrong = [
                key for (_number, key), _value in source[topic].last_values.items() ^ copy[topic].last_values.items()
            ]
            self.require(
                not wrong or any(repr(key.decode()) in result.err for key in wrong), "other keys", (wrong, result)
            )
        unread = [
            sum(offset >= contents[LOG].positions[GROUP, 0] for offset in _rows(contents, LOG))
            for contents in (source, copy)
        ]
        self.require(unread[0] == unread[1] or GROUP in result.err, "another position", result)
