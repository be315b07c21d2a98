"""The state machines. In each step, applications make a few changes, and then an operator runs commands."""

import json
import re
from contextlib import suppress
from unittest import mock

from hypothesis import Phase, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule, run_state_machine_as_test

from nebula.backup.catalog_state import CatalogState
from nebula.backup.cluster_access import ClusterAccess
from nebula.backup.places import BackupBucket, BackupDirectory
from nebula.backup.restoring import Restorer
from nebula.cluster.config_edits import topic_defaults
from nebula.cluster.configs import described_values
from nebula.records.schedules import schedule_topic
from nebula.records.tier_metadata import PositionsSnapshot
from tests.cli.running import Ran, nebula
from tests.system.copies.contents import GROUP, QUEUE, SCHEMAS, Contents, copied_topics, differences
from tests.system.copies.world import (
    ARCHIVE,
    COMPACTION_CHANGES,
    CONFIGS,
    LOG,
    TABLE,
    TIERED,
    Killed,
    Site,
    World,
    at_call,
    kill,
)

IN_TABLE = [("update", TABLE), ("delete_keys", TABLE), ("compact",), ("expire_tombstones",), ("abort", TABLE)]
IN_LOG = [(name, LOG) for name in ("write", "transact", "abort", "trim", "grow", "commit", "configure")]
IN_ARCHIVE = [(name, ARCHIVE) for name in ("write", "abort", "trim", "grow", "commit")]
QUEUE_IN_LOG = [("position_queue", LOG), ("finish_jobs", LOG)]
UPLOAD_MS, GRACE_MS = "nebula.tier.upload.ms", "nebula.tier.grace.ms"
STEPS = 5
calls = st.none() | st.integers(0, 2)
"""The number of the call at which something happens to a command, if it does."""


def changes(*kinds: tuple[str, ...]) -> st.SearchStrategy:
    """Lists of `World`'s methods with their arguments."""
    return st.lists(st.sampled_from(kinds), min_size=1, max_size=4)


class CopyMachine(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.world = World()

    def teardown(self) -> None:
        self.world.close()

    def require(self, holds: object, kind: str, detail: object) -> None:
        assert holds, f"{kind}: {detail}"

    def apply(self, drawn: list[tuple[str, ...]]) -> None:
        for name, *arguments in drawn:
            getattr(self.world, name)(*arguments)
        self.require(not self.world.reused_ids, "a schema ID was given out twice", self.world.reused_ids)

    def require_equal(self, what: str, result: Ran, before: Contents, copy: Contents, after: Contents | None = None):
        """Check that a command has succeeded, and has named each difference that it has left.
        It must fail if it lacks a mirror's source, or a backup of a tiered topic, and for no other reason."""
        lacks = r"except for (mirror [^;]*has no sources file|any pending schedules [^;]*(; --tier-only)?)[^;]*$"
        self.require(result.code == (1 if re.search(lacks, result.err) else 0), f"{what} failed", result)
        for difference in differences(before, copy, after):
            self.require(
                difference.name and difference.name in result.out + result.err,
                f"{what}: other {difference.kind}",
                (difference.detail, result),
            )

    def require_queue(self, what: str, site: Site, topic: str) -> None:
        """Check that the queue can start in a copy. That makes it a share group."""
        result = site.run("group", "reset", QUEUE, "-t", topic, "--to", "latest", "--queue", "--yes")
        self.require(result.code == 0, f"{what}: the queue cannot start", result)


class Backups(CopyMachine):
    """Backups to a directory, and every way to restore them."""

    drawn = changes(
        *IN_TABLE, *IN_LOG, ("recreate", TABLE), ("recreate", LOG), *QUEUE_IN_LOG, ("schedule",), ("register",)
    )

    @initialize()
    def begin(self) -> None:
        world = self.world
        world.live = world.start(world.new_site())
        self.apply([("create", LOG), ("create", TABLE), ("commit", LOG), ("configure", LOG)])
        world.copy_directory(world.live.folder, world.folder / "saved")
        self.since_saved: list[tuple[str, ...]] = []
        self.place = str(world.folder / "kept")
        self.points: list[tuple[str, Contents, Contents]] = []
        """The moment of each restore point, and the cluster before and after it."""
        self.is_rolled_back = False

    def change(self, drawn) -> None:
        self.since_saved += drawn
        self.apply(drawn)

    def create_backup(self, keep: int = 10, busy_at: int | None = None) -> None:
        """Back up the cluster. After a rollback the command may refuse, and the operator then uses a new location."""
        live, before = self.world.live, self.world.live.contents()
        with at_call(ClusterAccess, "fetch", busy_at, lambda: self.change([("update", TABLE), ("compact",)])):
            result = live.run("backup", "create", self.place, "--keep", str(keep))
        if result.code and self.is_rolled_back:
            self.place, self.points, self.is_rolled_back = self.place + "x", [], False
            return self.create_backup(keep)
        self.require(result.code == 0, "create failed", result)
        restore_point = json.loads(nebula("backup", "list", self.place, "-o", "json").out)[-1]["moment"]
        self.points = [*self.points, (restore_point, before, live.contents())][-keep:]

    def restore_point(self, number: int, killed_at: int | None = None) -> None:
        restore_point, before, after = self.points[number % len(self.points)]
        site = self.world.start(self.world.new_site())
        with suppress(Killed), at_call(ClusterAccess, "restore_batches", killed_at, kill):
            result = site.run("backup", "restore", self.place, "--at", restore_point)
            killed_at = None
        if killed_at is not None:
            result = site.run("backup", "restore", self.place, "--at", restore_point)
        label = "restore" + " after a rollback" * self.is_rolled_back + " of a busy backup" * (before != after)
        self.require_equal(label, result, before, site.contents(), after)
        self.require_queue(label, site, LOG)
        self.world.stop(site)

    @rule(drawn=drawn, keep=st.sampled_from([10, 1, 2]), busy_at=calls, killed_at=calls)
    def back_up(self, drawn, keep, busy_at, killed_at) -> None:
        self.change(drawn)
        if killed_at is not None:
            with suppress(Killed), at_call(BackupDirectory, "write", killed_at, kill):
                self.world.live.run("backup", "create", self.place, "--keep", "100")
            self.points = self.points if keep == 10 else []
        self.create_backup(keep if keep < 10 else 100, busy_at)
        self.restore_point(-1)

    @precondition(lambda self: self.points)
    @rule(number=st.integers(0, 9), killed_at=calls)
    def restore_any_point(self, number, killed_at) -> None:
        self.restore_point(number, killed_at)

    @rule(drawn=drawn, selects=st.sampled_from(["create", "restore"]))
    def copy_one_topic(self, drawn, selects) -> None:
        """One of the two commands has `-t`. It and the restore must name the schemas that are left out."""
        self.change(drawn)
        live, site, selection = self.world.live, self.world.start(self.world.new_site()), ["-t", TABLE]
        before = {name: topic_contents for name, topic_contents in live.contents().items() if name in (TABLE, SCHEMAS)}
        location = f"{site.folder}-backup"
        results = {
            "create": live.run("backup", "create", location, "--strict", *selection * (selects == "create")),
            "restore": site.run("backup", "restore", location, *selection * (selects == "restore")),
        }
        self.require(not any(result.code for result in results.values()), "a command with -t failed", results)
        for command in dict.fromkeys([selects, "restore"]):
            self.require_equal(f"{command} after {selects} -t", results[command], before, site.contents())
        self.world.stop(site)

    @rule(
        drawn=drawn,
        change=st.sampled_from(sorted(COMPACTION_CHANGES)),
        has_selection=st.booleans(),
        keeps_last=st.booleans(),
    )
    def change_compaction(self, drawn, change, has_selection, keeps_last=False) -> None:
        """Tombstones expire between two backups, and the configs change. A backup of another topic may be between."""
        self.change([*drawn, ("write", TABLE)])
        if keeps_last:  # compaction does not change the last batch of the first backup
            self.world.live.client.publish(TABLE, "last", "", partition=0)
        self.world.set_compaction(COMPACTION_CHANGES[change][0])
        self.create_backup(100)
        self.world.lose_tombstones(change)
        if has_selection:
            self.world.live.run("backup", "create", self.place, "-t", LOG, "--keep", "100")
        self.create_backup(100)
        self.restore_point(-1)
        self.world.set_compaction({})

    @rule(drawn=drawn)
    def stop_compacting(self, drawn) -> None:
        """Compaction changes the last batch of a backup, and is switched off. The later backups must succeed."""
        self.change(drawn)
        self.world.live.client.publish_many(TABLE, [("twice", "1"), ("twice", "2")])
        self.create_backup(100)
        self.world.compact()
        self.world.set_compaction({"cleanup.policy": "delete"})
        for _ in range(2):
            self.create_backup(100)
            self.world.write(TABLE)
        self.restore_point(-1)
        self.world.set_compaction({})

    @rule(drawn=drawn, is_open=st.booleans(), is_accepted=st.booleans())
    def back_up_during_transactions(self, drawn, is_open, is_accepted) -> None:
        """A record is behind an open transaction, and each command must name the topic.
        Or transactions never pause, and each command must succeed."""
        self.change(drawn)
        world, site, read = self.world, self.world.start(self.world.new_site()), CatalogState.read_positions
        location = f"{site.folder}-backup"

        def read_and_commit(*arguments) -> None:
            read(*arguments)
            world.transact(TABLE)

        with (
            world.transaction(TABLE, is_aborted=True)
            if is_open
            else mock.patch.object(CatalogState, "read_positions", read_and_commit),
            mock.patch("nebula.backup.transaction_cut.OPEN_S", 0.5 if is_open else 75),
        ):
            world.write(TABLE)
            created = world.live.run("backup", "create", location, *["--partial-transactions"] * is_accepted)
        checked = nebula("backup", "check", location, "--strict")
        self.require(checked.code == is_open, "another status with --strict", checked)
        for result in (created, nebula("backup", "check", location), site.run("backup", "restore", location)):
            is_named = bool(re.search(rf"transaction.* in {TABLE}\b", result.err))
            self.require(is_named == is_open, "an inexact copy is not named, or an exact one is", result)
            self.require(result.code == is_open, "another status", result)
        world.stop(site)

    @rule(drawn=drawn)
    def roll_back(self, drawn) -> None:
        """Put the copy of the data directory back after a backup. The applications repeat their work, with other
        values."""
        self.change(drawn)
        self.create_backup(100)
        self.world.copy_directory(self.world.folder / "saved", self.world.live.folder)
        self.world.schema_ids.clear()
        self.is_rolled_back = True
        self.apply(self.since_saved)
        self.create_backup(100)
        self.restore_point(-1)

    @rule(drawn=drawn, topic=st.sampled_from([LOG, TABLE]))
    def delete_and_restore(self, drawn, topic) -> None:
        self.change(drawn)
        self.create_backup(100)
        live, before = self.world.live, self.points[-1][1]
        if schedule_topic(topic) not in before:
            live.client.delete_topic(topic)
            result = live.run("backup", "restore", self.place, "-t", topic)
            self.require_equal("restore -t", result, before, live.contents())

    @rule(drawn=drawn, between=drawn | st.permutations([("recreate", TABLE), *IN_TABLE[:4], ("configure", LOG)]))
    def migrate(self, drawn, between) -> None:
        """Restore in two passes. The second may refuse if the first has records that are gone, and the operator then
        starts again."""
        site = self.world.start(self.world.new_site())
        for changes, options in ((drawn, ["--keep-closed"]), (between, [])):
            self.change(changes)
            self.create_backup(100)
            result = site.run("backup", "restore", self.place, *options)
        if result.code and any(change[0] in ("recreate", "expire_tombstones") for change in between):
            for topic in site.client.topics():
                site.client.delete_topic(topic)
            result = site.run("backup", "restore", self.place)
        self.require_equal("second restore", result, self.points[-1][1], site.contents())
        self.world.stop(site)


def _from_starts(positions: dict[tuple[str, int], int], offsets: dict) -> dict:
    """The positions, with those before a log start moved to it, which a queue does by itself."""
    return {(group, number): max(offset, offsets[number][0]) for (group, number), offset in positions.items()}


def _named_offsets(result: Ran) -> set[tuple[int, int]]:
    """The partitions and offsets of the tiered topic that a restore reports as not restored."""
    ranges = re.findall(rf"offsets (\d+) to (\d+) of {ARCHIVE}-(\d+)", result.err)
    return {(int(number), offset) for first, last, number in ranges for offset in range(int(first), int(last) + 1)}


class TieredBackups(CopyMachine):
    """A tiered topic with backups to the same URL, and the loss of the cluster or of the topic."""

    drawn = changes(*IN_ARCHIVE, ("finish_jobs", ARCHIVE), ("register",))

    @initialize(has_backup=st.sampled_from([True, False]))
    def begin(self, has_backup) -> None:
        self.url = "s3://events/prod"
        self.world.live = self.world.start(self.world.new_site(tier=self.url))
        self.points: dict[str, Contents | None] = {}
        """The restore points of the live cluster at `url`. One with None only counts for `--keep`."""
        self.is_url_shared = self.has_backup = False
        self.change([("create", ARCHIVE)])
        if has_backup:
            self.create_backup()

    def change(self, drawn) -> None:
        """Make changes, and wait until the bucket describes them."""
        self.apply(drawn)
        client, objects = self.world.live.client, self.world.stores[self.url].objects
        folder = f"metadata/{client.cluster_id()}/{client.describe_topic(ARCHIVE).id.hex()}"
        offsets = client.offsets(ARCHIVE)

        def is_described(number: int) -> bool:
            document = json.loads(objects.get(f"{folder}/{number}.json", "{}"))
            return [document.get(key) for key in ("partitions", "log_start", "uploaded")] == [
                len(offsets),
                *offsets[number],
            ]

        def uploaded_positions() -> dict:
            data = objects.get(f"{folder}/positions-1")
            return {key[1:]: row[0] for key, row in PositionsSnapshot.decode(data).positions.items()} if data else {}

        self.world.live.wait("the uploads", lambda: all(map(is_described, offsets)))
        if expected := _from_starts(self.world.live.contents()[ARCHIVE].positions, offsets):
            self.world.live.wait("the positions", lambda: _from_starts(uploaded_positions(), offsets) == expected)

    def create_backup(self, keep: int = 100) -> None:
        result = self.world.live.run("backup", "create", self.url, "--keep", str(keep))
        self.require(result.code == 0 or self.is_url_shared, "create failed", result)
        if result.code == 0:
            self.add_point(self.world.live.contents(), keep)

    def add_point(self, contents: Contents | None, keep: int = 100) -> None:
        restore_point = json.loads(nebula("backup", "list", self.url, "-o", "json").out)[-1]["moment"]
        self.points = dict([*self.points.items(), (restore_point, contents)][-keep:])
        self.has_backup = True

    @rule(drawn=drawn, keep=st.sampled_from([100, 1, 2]), is_killed=st.booleans())
    def back_up(self, drawn, keep, is_killed) -> None:
        self.change(drawn)
        if is_killed:
            with suppress(Killed), at_call(BackupBucket, "write", 0, kill):
                self.world.live.run("backup", "create", self.url)
        self.create_backup(keep)

    @rule(
        drawn=drawn,
        not_uploaded=st.lists(st.sampled_from([("write", ARCHIVE), ("grow", ARCHIVE)]), max_size=2),
        mistake=st.sampled_from(["delete", "trim"]),
        is_noticed=st.booleans(),
        killed_at=calls,
    )
    def undo(self, drawn, not_uploaded, mistake, is_noticed, killed_at) -> None:
        """Delete the topic or all its records, perhaps run the next backup, and get back what was uploaded."""
        self.change([*drawn, ("write", ARCHIVE)])
        live = self.world.live
        uploaded = live.contents()[ARCHIVE].records
        live.client.alter_topic_configs(ARCHIVE, {UPLOAD_MS: "3600000"})
        self.apply(not_uploaded)
        before, topic_id = live.contents()[ARCHIVE], live.client.describe_topic(ARCHIVE).id.hex()
        if mistake == "delete":
            live.client.delete_topic(ARCHIVE)
            live.wait(
                "its time", lambda: any(f"deleted/{topic_id}" in n for n in [*self.world.stores[self.url].objects])
            )
        else:
            live.client.delete_records(ARCHIVE, 0, live.client.offsets(ARCHIVE)[0][1])
            live.client.alter_topic_configs(ARCHIVE, {UPLOAD_MS: CONFIGS[ARCHIVE][UPLOAD_MS]})
            self.change([])
        if not is_noticed and live.run("backup", "create", self.url, "--keep", "100").code == 0:
            self.add_point(None)
        site = self.world.start(self.world.new_site(tier=self.url + "-drill"))
        words = [
            "backup",
            "restore",
            self.url,
            "-t",
            ARCHIVE,
            "--with-deleted",
            *["--tier-only"] * (not self.has_backup),
            f"--cluster={live.client.cluster_id()}",
        ]
        with suppress(Killed), at_call(ClusterAccess, "restore_batches", killed_at, kill):
            result = site.run(*words)
            killed_at = None
        result = result if killed_at is None else site.run(*words)
        copy, self.undone = site.contents().get(ARCHIVE), result
        is_incomplete = any(before.starts) or before.records != uploaded
        self.require(result.code == 0 or (is_incomplete and "except for offsets" in result.err), "undo failed", result)
        self.require(uploaded.items() <= copy.records.items(), "deleted records are lost", (before, copy, result))
        reported = _named_offsets(result)
        self.require(
            before.records.keys() - copy.records.keys() <= reported, "a loss is not named", (result, before, copy)
        )
        self.require(reported.isdisjoint(copy.records), "a restored record is named as lost", (result, copy))
        self.world.stop(site)
        if mistake == "delete":
            self.change([("create", ARCHIVE)])
            self.create_backup()

    @precondition(lambda self: not self.is_url_shared)
    @rule(drawn=drawn, is_backed_up=st.booleans(), writes=st.integers(0, 6))
    def roll_back(self, drawn, is_backed_up, writes) -> None:
        """Put back a copy of the data directory, write other records, and run the next backup. A restore must have the
        new history, and the abandoned one in each partition that this backup has named as left out."""
        world, source = self.world, self.url
        world.copy_directory(world.live.folder, world.folder / "saved")
        self.change([*drawn, ("write", ARCHIVE)])
        if is_backed_up:
            self.create_backup()
        abandoned = world.live.contents()[ARCHIVE].records
        world.copy_directory(world.folder / "saved", world.live.folder)
        self.apply([("write", ARCHIVE)] * writes)
        created = world.live.run("backup", "create", source, "--keep", "100")
        left_out = set(map(int, re.findall(rf"{ARCHIVE}-(\d+) from offset", created.err)))
        expected = {
            location: row
            for location, row in world.live.contents()[ARCHIVE].records.items()
            if location[0] not in left_out
        }
        expected |= {location: row for location, row in abandoned.items() if location[0] in left_out}
        world.stop(world.live)
        self.url += "x"
        world.live = world.start(world.new_site(tier=self.url))
        result = world.live.run("backup", "restore", source)
        copy, reported = world.live.contents()[ARCHIVE], _named_offsets(result)
        wrong = {location for location, row in expected.items() if copy.records.get(location) != row}
        self.require(
            wrong <= reported - copy.records.keys(), "other records after a rollback", (wrong, created, result)
        )
        self.points, self.has_backup = {}, False
        world.schema_ids.clear()
        self.change([("register",)] if SCHEMAS in world.live.contents() else [])

    @rule(losses=st.lists(st.tuples(drawn, st.booleans()), min_size=1, max_size=3))
    def lose_clusters(self, losses) -> None:
        for drawn, has_new_url in losses:
            self.lose_the_cluster(drawn, not has_new_url)

    def lose_the_cluster(self, drawn, keeps_url) -> None:
        self.change([*drawn, ("write", ARCHIVE)])
        world, source = self.world, self.url
        before, cluster_id = world.live.contents(), world.live.client.cluster_id()
        world.stop(world.live)
        self.url += "" if keeps_url else "x"
        world.live = world.start(world.new_site(tier=self.url))
        result = world.live.run("backup", "restore", source)
        if result.code and self.is_url_shared:
            result = world.live.run("backup", "restore", source, f"--cluster={cluster_id}")
        copy = world.live.contents()
        # Groups are as of the backup, which the output dates. The backup may still have records that were trimmed
        # later.
        archive, starts = copy[ARCHIVE], before[ARCHIVE].starts
        kept = {
            location: row
            for location, row in archive.records.items()
            if location[0] >= len(starts) or location[1] >= starts[location[0]]
        }
        if not self.has_backup and not self.is_url_shared:
            offsets = {number: (start,) for number, start in enumerate(starts)}
            old, new = (_from_starts(contents.positions, offsets) for contents in (before[ARCHIVE], archive))
            self.require(old == new, "other positions from the tier", (old, new, result))
        copy[ARCHIVE] = archive._replace(records=kept, positions=before[ARCHIVE].positions)
        self.require(f"{ARCHIVE}-0 from offset" in result.err, "an unknown end is not named", result)
        reported = _named_offsets(result)
        is_trim_named = reported and all(offset < starts[number] for number, offset in reported)
        label = "restore from the tier" + " of several clusters" * self.is_url_shared
        self.require_equal(label, result._replace(code=0) if is_trim_named else result, before, copy)
        self.points, self.is_url_shared, self.has_backup = {}, keeps_url, False
        self.change([("register",)] if SCHEMAS in before else [])

    @precondition(lambda self: any(self.points.values()))
    @rule(is_deleted=st.booleans())
    def check(self, is_deleted) -> None:
        """If `check` passes, the oldest restore point must be whole."""
        live, objects = self.world.live, self.world.stores[self.url].objects
        if is_deleted:
            topic_id = live.client.describe_topic(ARCHIVE).id.hex()
            self.change([("recreate", ARCHIVE)])
            live.wait("the purge", lambda: live.run("tier", "purge", topic_id, "--yes").code == 0)
            self.require(not any(topic_id in n for n in [*objects] if n.startswith("tiers")), "not purged", topic_id)
            self.create_backup()
        if nebula("backup", "check", self.url).code == 0:
            site = self.world.start(self.world.new_site(tier=self.url + "-drill"))
            restore_point = min(moment for moment, contents in self.points.items() if contents)
            result = site.run("backup", "restore", self.url, "--at", restore_point)
            self.require_equal("restore after a good check", result, self.points[restore_point], site.contents())
            self.world.stop(site)


class Migrations(CopyMachine):
    """Restores in several passes, between which the source deletes topics and switches tiered storage off."""

    off = [("switch_tier_off", ARCHIVE), ("switch_tier_off", ARCHIVE, None)]
    deletions = [("delete", topic) for topic in (LOG, TABLE, ARCHIVE, schedule_topic(LOG))]
    additions = changes(*IN_LOG, ("update", TABLE), ("write", ARCHIVE), ("schedule",), ("register",))
    removals = (
        changes(*off)
        | changes(*deletions, *off, ("schedule",))
        | st.sampled_from(off).map(lambda first: [first, ("enable_compaction", ARCHIVE)])
    )

    @initialize()
    def begin(self) -> None:
        self.world.live = self.world.start(self.world.new_site(tier="s3://events/prod"))

    def change(self, drawn) -> None:
        """Make the changes whose topics exist."""
        for change in drawn:
            topic = change[1] if len(change) > 1 else LOG
            if topic in copied_topics(self.world.live.client):
                self.apply([change])
                if change[0] in ("delete", "enable_compaction"):
                    self.may_be_refused.add(topic)

    def restore(self, site: Site, *options: str) -> Ran:
        """Run a pass, and follow the advice of each refusal."""
        created = self.world.live.run("backup", "create", self.place)
        self.require(created.code == 0, "create failed", created)
        while (result := site.run("backup", "restore", self.place, *options, *self.advised)).code:
            if f"Add -c {TIERED}=true" in result.err and not self.advised:
                self.advised = ["-c", f"{TIERED}=true"]
                continue
            reported = self.may_be_refused.intersection(re.findall(r"[\w.]*\w", result.err), copied_topics(site.client))
            self.require(reported and "delete the topic" in result.err, "a pass failed", result)
            self.may_be_refused -= reported
            site.client.delete_topic(min(reported))
        return result

    @rule(first=additions, later=st.lists(st.tuples(additions, removals), min_size=1, max_size=2))
    def migrate(self, first, later) -> None:
        world, live = self.world, self.world.live
        for topic in (LOG, TABLE, ARCHIVE):
            if topic in live.client.topics():
                world.delete(topic)
            world.create(topic)
        site = world.new_site(tier=f"s3://events/{live.client.describe_topic(LOG).id.hex()}")
        self.place, self.advised, self.may_be_refused = f"{world.start(site).folder}-kept", [], set()
        self.change(first)
        self.restore(site, "--keep-closed")
        site.delete_local_segments()
        first_id = site.client.describe_topic(ARCHIVE).id
        for number, (added, removed) in enumerate(later, 1):
            self.change(added + removed)
            result = self.restore(site, *["--keep-closed"] * (number < len(later)))
        if ARCHIVE in site.client.topics() and site.client.describe_topic(ARCHIVE).id == first_id:
            is_tiered = site.client.topic_configs(ARCHIVE)[TIERED].value == "true"
            self.require(is_tiered, "records that are only in the bucket will be deleted", result)
        before, copy = live.contents(), site.contents()
        closed = re.search(r"stay closed to producers: (.*)\. See", result.err)
        reported = set(closed[1].split(", ")) if closed else set()
        self.require(reported == copy.keys() - before.keys(), "other topics are named as closed", (copy.keys(), result))
        for topic, contents in before.items():
            is_compacted = contents.configs.get("cleanup.policy") == "compact"
            if kept := re.search(rf"^{topic} keeps .*{TIERED}=(\w+)", result.err, re.MULTILINE):
                contents.configs[TIERED] = kept[1]
            if self.advised and not is_compacted:
                contents.configs[TIERED] = "true"
        self.require_equal("last pass", result, before, copy)
        world.stop(site)


class Targets(CopyMachine):
    """Restores into a cluster that has its own defaults and topics, or the rest of an interrupted restore."""

    policies = ["delete", "compact", "compact,delete"]
    values = {
        "log.retention.ms": ["-1", "86400000"],
        "log.retention.bytes": ["-1", "1000000"],
        "log.cleanup.policy": policies,
        "message.max.bytes": ["2000000"],
    }
    defaults = st.fixed_dictionaries({}, optional={name: st.sampled_from(each) for name, each in values.items()})

    @initialize()
    def begin(self) -> None:
        self.world.live = self.world.start(self.world.new_site())
        self.world.live.client.create_topic(LOG, 1, 1)
        self.apply([("write", LOG), ("schedule",), ("register",)])
        self.place = str(self.world.folder / "kept")

    def prepare(self, at_source: dict[str, str], at_target: dict[str, str], **of_target: str) -> Site:
        """Back up the source, and start a target with these settings. Both have the given defaults."""
        site = self.world.start(self.world.new_site(**of_target))
        for cluster_site, defaults in ((self.world.live, at_source), (site, at_target)):
            ClusterAccess(cluster_site.client).set_configs(None, dict.fromkeys([*self.values, GRACE_MS]) | defaults)
        self.require(self.world.live.run("backup", "create", self.place).code == 0, "create failed", at_source)
        return site

    def in_force(self, site: Site, topic: str) -> dict[str, str]:
        have = {"retention.ms": "-1"} | described_values(site.client.topic_configs(topic))  # unset, it keeps the unread
        return {name: have[name] for name in topic_defaults(dict.fromkeys(self.values, ""))}

    def require_kept(self, kind: str, before: dict[str, str], after: dict[str, str], result: Ran) -> None:
        """Check that the configs `after` delete no records that those `before` have kept."""
        old, new = (set(configs["cleanup.policy"].split(",")) for configs in (before, after))
        self.require(new <= old, kind, (before, after, result))
        for name in ("retention.ms", "retention.bytes") if "delete" in new else ():
            self.require(
                after[name] == "-1" or 0 <= int(before[name]) <= int(after[name]), kind, (before, after, result)
            )

    @rule(at_source=defaults, at_target=defaults, is_whole=st.booleans(), has_topic=st.booleans())
    def restore_with_defaults(self, at_source, at_target, is_whole, has_topic) -> None:
        site, words = (
            self.prepare(at_source, at_target),
            ["backup", "restore", self.place, *["-t", LOG] * (not is_whole)],
        )
        if has_topic:
            site.client.create_topic("other", 1, 1)
            other = self.in_force(site, "other")
        result = self.first_run = site.run(*words)
        if has_topic and result.code:
            self.require("records of other" in result.err and site.client.topics() == ["other"], "a refusal", result)
            site.client.alter_topic_configs("other", other)
            result = site.run(*words)
        self.require(result.code == 0, "restore failed", result)
        if has_topic:
            self.require_kept("another topic loses records", other, self.in_force(site, "other"), result)
        before, after = self.in_force(self.world.live, LOG), self.in_force(site, LOG)
        self.require_kept("a restored topic loses records", before, after, result)
        self.require(all(before[n] == v or f"{n}={v}" in result.err for n, v in after.items()), "other configs", result)
        self.world.stop(site)

    @rule(
        at_source=st.sampled_from(["0", "1000", "604800000", None]),
        at_target=st.sampled_from([None, "604800000", "0"]),
        has_tier=st.sampled_from([True, True, False]),
        is_rescue=st.booleans(),
    )
    def restore_with_grace_period(self, at_source, at_target, has_tier, is_rescue) -> None:
        """The target's bucket may have the only copy of a deleted topic, until the time that `tier purge` lists."""
        world, tier = self.world, {"tier": f"s3://events/target{len(self.world.stores)}"} if has_tier else {}
        site = self.prepare({GRACE_MS: at_source}, {GRACE_MS: at_target}, **tier)

        def kept_until() -> str:
            rows = json.loads(site.run("tier", "purge", ARCHIVE, "-o", "json").out)
            return max((row["kept_until"] for row in rows), default="")

        if has_deleted := has_tier and at_target != "0":
            site.client.create_topic(ARCHIVE, 1, 1, CONFIGS[ARCHIVE])
            site.client.publish(ARCHIVE, "k", "the only copy")
            objects = world.stores[tier["tier"]].objects
            site.wait("the upload", lambda: any(name.endswith("/0.json") for name in [*objects]))
            site.client.delete_topic(ARCHIVE)
            site.wait("its time", lambda: any("/deleted/" in name for name in [*objects]))
            promised = kept_until()
        if is_rescue:
            world.copy_directory(world.live.folder, world.folder / "saved")
            (identity,) = (world.folder / "saved").rglob("identity.json")
            result = self.first_run = site.run("log", "rescue", str(identity.parent), "--yes")
        else:
            result = self.first_run = site.run("backup", "restore", self.place)
        self.require(result.code == 0, "restore failed", result)
        self.require(not has_deleted or "" < promised <= kept_until(), "a deleted topic is removed early", result)
        period = ClusterAccess(site.client).defaults().get(GRACE_MS)
        self.require((at_source in (None, period)) != ("tier grace" in result.err), "a wrong note", (period, result))
        world.stop(site)

    @rule(policy=st.sampled_from(policies))
    def restore_with_policy(self, policy) -> None:
        site = self.prepare({}, {})
        result = site.run("backup", "restore", self.place, "-c", f"cleanup.policy={policy}")
        have = [self.in_force(site, topic)["cleanup.policy"] for topic in (LOG, SCHEMAS, schedule_topic(LOG))]
        self.require((result.code, have) == (0, [policy, "compact", "compact"]), "other policies", (have, result))
        self.world.stop(site)

    @rule()
    def resume_without_a_group(self) -> None:
        self.world.commit(LOG)
        site = self.prepare({}, {})
        with suppress(Killed), at_call(Restorer, "open", 0, kill):
            site.run("backup", "restore", self.place)
        self.world.live.run("group", "delete", GROUP, "--yes")
        self.world.live.run("backup", "create", self.place)
        result = site.run("backup", "restore", self.place)
        self.require(result.code == 0 and f"group {GROUP}" in result.err, "a deleted group is not named", result)
        self.world.stop(site)


def run_examples(machine: type[CopyMachine], count: int, number: int = 1) -> None:
    """Run examples with the seed `number`. A failure prints its steps, and is not shrunk, because threads make runs
    differ."""
    chosen = settings(max_examples=count, stateful_step_count=STEPS, phases=[Phase.generate], database=None)
    try:
        run_state_machine_as_test(seed(number)(lambda: machine()), settings=chosen)
    except Exception as error:  # trial does not print the notes of an exception
        raise AssertionError("\n".join([repr(error), *getattr(error, "__notes__", ())])) from error
