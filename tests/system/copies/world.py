"""Clusters of one node in this process, a bucket in memory, and the changes that applications make."""

import itertools
import json
import math
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest import mock

from nebula.backup.cluster_access import ClusterAccess
from nebula.buckets import StoredObject
from nebula.model import TopicPartition
from nebula.schemas.__main__ import do
from nebula.testing.directories import new_directory, remove_directory
from tests.backup.test_state import registry
from tests.backup.test_tier_references import MemoryStore
from tests.broker.mirrors.pair import Side, short_intervals
from tests.system.copies.contents import GROUP, QUEUE, SCHEMAS, Contents, read_contents

LOG, TABLE, ARCHIVE = "log", "table", "archive"
TIERED = "remote.storage.enable"
CONFIGS = {
    LOG: {"retention.ms": "-1"},
    TABLE: {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"},
    ARCHIVE: {"retention.ms": "-1", TIERED: "true", "nebula.tier.upload.ms": "100"},
}
TOGGLED = "nebula.retention.segments"
KEYS = "abcd"
TOMBSTONE_MS = "delete.retention.ms"
COMPACTION_CHANGES = {
    "raised": ({}, {TOMBSTONE_MS: "2592000000"}),
    "lowered": ({TOMBSTONE_MS: "2592000000"}, {}),
    "enabled": ({"cleanup.policy": "delete"}, {}),
    "disabled": ({}, {"cleanup.policy": "delete"}),
    "undone": ({"cleanup.policy": "delete"}, {"cleanup.policy": "delete"}),
}
"""The configs of the table before and after a change, as far as they differ from its usual ones."""
TIMEOUT_S = 60.0


class Killed(BaseException):
    """Ends a command as a signal does that it does not handle."""


class Aborted(Exception):
    """Aborts a transaction."""


class DatedStore(MemoryStore):
    """A `MemoryStore` for several threads, whose objects have times."""

    def __init__(self, url: str, now: Callable[[], datetime]) -> None:
        super().__init__()
        self.url, self._now, self._written_ms = url, now, {}

    def list(self, prefix, after="", limit=None):
        folder = prefix.rstrip("/") + "/"
        rows = [row for row in sorted(self.objects.copy().items()) if row[0].startswith(folder) and row[0] > after]
        return [StoredObject(name, len(data), self._written_ms[name]) for name, data in rows[:limit]]

    def put(self, name, data):
        self._written_ms[name] = int(self._now().timestamp() * 1000)
        self.objects[name] = bytes(data)

    def delete(self, names):
        for name in names:
            self.objects.pop(name, None)


@contextmanager
def at_call(owner: object, name: str, number: int | None, act: Callable[[], object]) -> Iterator[None]:
    """Call `act` before the call of a function that has this number, counted from 0."""
    real, calls = getattr(owner, name), itertools.count()

    def counted(*arguments: Any, **options: Any) -> Any:
        if next(calls) == number:
            act()
        return real(*arguments, **options)

    with mock.patch.object(owner, name, counted):
        yield


def kill() -> None:
    raise Killed


class Site(Side):
    """A cluster whose periodic work a test can hurry."""

    def contents(self) -> Contents:
        return read_contents(self.client)

    def wait(self, what: str, reached: Callable[[], object]) -> None:
        def hurry() -> None:
            node = self.broker.cluster.node
            node.upkeep.compaction._looked_at = -math.inf
            node.upkeep.compaction.tick()
            node.tiers.tick()

        deadline = time.monotonic() + TIMEOUT_S
        while not reached():
            assert time.monotonic() < deadline, f"not in time: {what}"
            self.broker._call(hurry)
            time.sleep(0.02)

    def compact(self, topic: str = TABLE) -> None:
        by_name = self.broker.cluster.node.replicas.by_name
        logs = self.broker._call(lambda: {each: each.end.offset for tp, each in by_name.items() if tp.topic == topic})

        def is_compacted() -> bool:
            for replica, end in logs.items():
                if replica.log.segment_base(end) < end:
                    replica.roll()
            return all(replica.log.compacted >= end for replica, end in logs.items())

        self.wait("compaction", lambda: self.broker._call(is_compacted))

    def delete_local_segments(self) -> None:
        """Leave the records of the tiered topic's first partition only in the bucket."""
        tp, end = TopicPartition(ARCHIVE, 0), self.client.offsets(ARCHIVE)[0][1]
        replica = self.broker.cluster.node.replicas.by_name[tp]
        self.broker._call(lambda: replica.log.segment_base(end) < end and replica.roll())
        self.client.alter_topic_configs(ARCHIVE, {"local.retention.ms": "1"})

        def is_deleted() -> bool:
            self.broker.advance(minutes=6)
            return ClusterAccess(self.client).tier_status(ARCHIVE, [])[tp].local_start >= end

        self.wait("local retention", is_deleted)
        self.client.alter_topic_configs(ARCHIVE, {"local.retention.ms": None})


class World(ExitStack):
    """Applications use the cluster `live`. Each public method without parameters, or with a topic, is a change that
    they can make."""

    def __init__(self) -> None:
        super().__init__()
        self.folder = Path(new_directory())
        self.callback(remove_directory, str(self.folder))
        self.stores: dict[str, DatedStore] = {}
        self.sites: list[Site] = []
        self.callback(lambda: [site.stop() for site in self.sites])
        self.live: Site
        self.schema_ids: dict[int, str] = {}
        """The schema to which each ID was given first."""
        self.reused_ids: list[int] = []
        self._ahead = timedelta()
        self._serial = itertools.count()
        self._key_prefix = "k"
        self._patch()

    def _patch(self) -> None:
        now = self.now

        class Clock(datetime):
            @classmethod
            def now(cls, _zone=None):
                return now()

        def open_bucket(url: str, *_arguments: Any, **_options: Any) -> DatedStore:
            return self.stores.setdefault(url, DatedStore(url, now))

        for patch in (
            short_intervals(),
            mock.patch("nebula.backup.making.datetime", Clock),
            mock.patch("nebula.backup.schema_ids.datetime", Clock),
            mock.patch("nebula.buckets.open_bucket", open_bucket),
            mock.patch("nebula.broker.disk.system.open_bucket", open_bucket),
            mock.patch.multiple("nebula.broker.tiers.service", PROBE_S=0.05, FAILING_PROBE_S=0.01),
            mock.patch("nebula.operations.tiered_storage.POLL_S", 0.05),
            mock.patch("nebula.broker.tiers.partition.DESCRIBE_UPLOADS_S", 0.0),
            mock.patch("nebula.broker.tiers.schema_upload.DESCRIBE_UPLOADS_S", 0.0),
            mock.patch("nebula.broker.http.rest.registry.TaskProcess.do", lambda _self, *task: do(*task)),
        ):
            self.enter_context(patch)

    def now(self) -> datetime:
        """The time of the commands and of the bucket. Each reading takes a minute, so that restore points have distinct
        names."""
        self._ahead += timedelta(minutes=1)
        return datetime.now(UTC) + self._ahead

    def advance(self, hours: int) -> None:
        """Move the clocks of the commands and of the running clusters."""
        self._ahead += timedelta(hours=hours)
        for site in self.sites:
            site.broker.advance(hours=hours)

    def new_site(self, **settings: Any) -> Site:
        """A cluster that is not started yet."""
        if "tier" in settings:
            keys = self.folder / "s3.env"
            keys.touch(0o600)
            keys.write_text(
                "AWS_ACCESS_KEY_ID=dummy\nAWS_SECRET_ACCESS_KEY=dummy\nAWS_ENDPOINT_URL=http://127.0.0.1:1\n"
            )
            settings["tier_keys_file"] = str(keys)
        # The clocks advance by days, and offsets would expire at each site's next check.
        return Site(self.folder / f"site{next(self._serial)}", 1, offsets_retention=3e9, **settings)

    def start(self, site: Site) -> Site:
        site.start()
        self.sites.append(site)
        return site

    def stop(self, site: Site) -> None:
        self.sites.remove(site)
        site.stop()

    def copy_directory(self, source: Path, target: Path) -> None:
        """Replace a directory by a copy of another while `live` is stopped."""
        self.stop(self.live)
        shutil.rmtree(target, ignore_errors=True)
        shutil.copytree(source, target)
        self.start(self.live)

    # ── changes ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _rows(self, keys: str) -> list[tuple]:
        frame = b"\0" + max(self.schema_ids).to_bytes(4) if self.schema_ids else b""
        return [(self._key_prefix + key, frame + b"%d" % next(self._serial), (), None, 0) for key in keys]

    def create(self, topic: str) -> None:
        self.live.client.create_topic(topic, 1, 1, CONFIGS[topic])
        self.write(topic)

    def write(self, topic: str) -> None:
        self.live.client.publish_many(topic, self._rows(KEYS))

    def update(self, topic: str) -> None:
        """Write some of the keys."""
        self.live.client.publish_many(topic, self._rows(KEYS[:2]))

    def delete_keys(self, topic: str) -> None:
        for key in KEYS[1:3]:
            self.live.client.publish(topic, self._key_prefix + key, None, partition=0)

    @contextmanager
    def transaction(self, topic: str, is_aborted: bool) -> Iterator[None]:
        """A transaction with a record in each partition. It is open within the block."""
        site = self.live
        count = len(site.client.offsets(topic))
        with site.broker.client(transactional_id="application") as writer, suppress(Aborted), writer.transaction():
            for partition in range(count):
                writer.publish(topic, *self._rows("d")[0][:2], partition=partition)
            yield
            if is_aborted:
                raise Aborted
        cluster, partitions = ClusterAccess(site.client), [TopicPartition(topic, each) for each in range(count)]
        site.wait(
            "the markers",
            lambda: (
                cluster.high_watermarks(partitions)
                == {tp: bounds[1] for tp, bounds in cluster.offsets(partitions).items()}
            ),
        )

    def transact(self, topic: str) -> None:
        with self.transaction(topic, is_aborted=False):
            pass

    def abort(self, topic: str) -> None:
        with self.transaction(topic, is_aborted=True):
            pass

    def compact(self) -> None:
        self.live.compact()

    def expire_tombstones(self) -> None:
        """Let more than `delete.retention.ms` pass between two compactions."""
        self.compact()
        self.advance(hours=48)
        self.live.client.publish(TABLE, "tick", "", partition=0)
        self.compact()

    def set_compaction(self, configs: dict[str, str]) -> None:
        """Give the table its usual configs, except for these."""
        self.live.client.alter_topic_configs(TABLE, {TOMBSTONE_MS: None, **CONFIGS[TABLE], **configs})

    def lose_tombstones(self, change: str) -> None:
        """Delete keys, and let their tombstones expire before or after one of the `COMPACTION_CHANGES`."""
        self.set_compaction({})
        self.delete_keys(TABLE)
        self.expire_tombstones()
        self.set_compaction(COMPACTION_CHANGES[change][1])

    def trim(self, topic: str) -> None:
        """Delete the older half of the first partition."""
        self.live.client.delete_records(topic, 0, sum(self.live.client.offsets(topic)[0]) // 2)

    def grow(self, topic: str) -> None:
        """Add two partitions, and write to the first of them."""
        count = len(self.live.client.offsets(topic))
        if count < 5:
            self.live.client.add_partitions(topic, count + 2)
            self.live.wait("the partitions", lambda: len(self.live.client.offsets(topic)) > count)
            self.live.client.publish(topic, *self._rows("a")[0][:2], partition=count)

    def recreate(self, topic: str) -> None:
        """Reset the application, which then has other keys, and writes them several times."""
        self.live.client.delete_topic(topic)
        self._key_prefix = f"k{next(self._serial)}"
        self.create(topic)
        for _ in range(2):
            self.write(topic)

    def delete(self, topic: str) -> None:
        self.live.client.delete_topic(topic)

    def switch_tier_off(self, topic: str, value: str | None = "false") -> None:
        self.live.client.alter_topic_configs(topic, {TIERED: value, "remote.log.delete.on.disable": "true"})

    def enable_compaction(self, topic: str) -> None:
        self.live.client.alter_topic_configs(topic, {"cleanup.policy": "compact"})

    def configure(self, topic: str) -> None:
        """Set a config, or remove it if it is set."""
        is_set = not self.live.client.topic_configs(topic)[TOGGLED].default
        self.live.client.alter_topic_configs(topic, {TOGGLED: None if is_set else "1000"})

    def commit(self, topic: str) -> None:
        self.live.client.reset_group(GROUP, topic, "latest")

    def position_queue(self, topic: str) -> None:
        """Position a queue. Without `--queue`, a new group becomes a share group only with its first worker."""
        result = self.live.run("group", "reset", QUEUE, "-t", topic, "--to", "latest", "--yes")
        assert result.code == 0, result

    def finish_jobs(self, topic: str) -> None:
        result = self.live.run("group", "reset", QUEUE, "-t", topic, "--to", "latest", "--queue", "--yes")
        assert (QUEUE, "share") in [(group.name, group.kind) for group in self.live.client.groups()], result

    def schedule(self) -> None:
        self.live.client.publish(LOG, "k", "later", at=timedelta(days=300), schedule_id=f"s{next(self._serial)}")

    def register(self) -> None:
        """Register a schema, which all later records name."""
        name = f"S{next(self._serial)}"
        schema = json.dumps({"type": "record", "name": name, "fields": []}, separators=(",", ":"))
        number = registry(self.live.broker, f"/subjects/{name}/versions", {"schema": schema})["id"]
        if self.schema_ids.setdefault(number, schema) != schema:
            self.reused_ids.append(number)

    def compact_schemas(self) -> None:
        if SCHEMAS in self.live.client.topics():
            configs = self.live.client.topic_configs(SCHEMAS)
            if configs["cleanup.policy"].value == "compact":
                self.live.client.alter_topic_configs(SCHEMAS, {"min.cleanable.dirty.ratio": "0"})
                self.live.compact(SCHEMAS)

    def delete_subjects(self) -> None:
        """Delete all schemas permanently. Records still name their IDs."""
        for subject in registry(self.live.broker, "/subjects"):
            for query in ("", "?permanent=true"):
                registry(self.live.broker, f"/subjects/{subject}{query}", method="DELETE")
