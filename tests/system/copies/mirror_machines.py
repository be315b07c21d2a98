"""The state machines of mirrors."""

import re
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from datetime import timedelta
from unittest import mock

from hypothesis import strategies as st
from hypothesis.stateful import initialize, rule

from nebula.backup.cluster_access import ClusterAccess
from nebula.broker.mirrors import fetcher
from nebula.broker.mirrors.partition_copy import PartitionCopy
from nebula.cluster.configs import FENCED
from nebula.errors.client import ClientError
from nebula.model import TopicPartition
from nebula.operations import mirrors
from nebula.records.schedules import schedule_topic, target_of
from tests.backup.test_state import registry
from tests.cli.running import Ran
from tests.system.copies.contents import QUEUE, SCHEMAS, copied_topics, differences
from tests.system.copies.machines import IN_LOG, IN_TABLE, QUEUE_IN_LOG, CopyMachine, changes
from tests.system.copies.world import COMPACTION_CHANGES, CONFIGS, LOG, TABLE, Killed, Site, at_call, kill

LASTING_CHANGES = [name for name, (before, after) in COMPACTION_CHANGES.items() if before != after]
HISTORIES = ["same", "other record", "missing record"]
"""The source's histories: it has an earlier record of the mirror, another one at that offset, or none."""


def register(site: Site, kind: str) -> int:
    """Register a primitive Avro type, and return its ID."""
    return registry(site.broker, f"/subjects/{kind}/versions", {"schema": f'"{kind}"'})["id"]


class MirrorMachine(CopyMachine):
    standby: Site

    def wait_for_mirror(self) -> list[str]:
        """Wait until the mirror has copied what it can. Return the topics that it leaves out or stops."""
        source, standby = self.world.live, self.standby
        cluster, refused = ClusterAccess(source.client), []

        def is_settled() -> bool:
            status = standby.status(source.folder.name)
            rows = {(row["topic"], row["partition"]): row for row in status["partitions"]}

            def is_left_out(topic: str) -> bool:
                return any(f"topic {topic} is not mirrored: it exists here" in note for note in status["notes"])

            refused[:] = {topic for (topic, _number), row in rows.items() if row["state"] == "stopped"}
            for topic in copied_topics(source.client):
                if is_left_out(topic):
                    refused.append(topic)
                elif topic not in refused and not is_left_out(target_of(topic)):
                    ends = cluster.offsets(TopicPartition(topic, offset) for offset in source.client.offsets(topic))
                    if any((rows.get(tp) or {}).get("end") != end for tp, (_start, end) in ends.items()):
                        return False
                    if any(rows[tp]["state"] != "copying" for tp in ends):
                        return False
            return True

        try:
            standby.wait("the mirror", is_settled)
        except AssertionError as late:
            raise AssertionError(f"{late}: {standby.status(source.folder.name)}") from None
        return refused

    def verify(self, name: str) -> Ran:
        """Run the command again if it advises that, as it does until a new mirror's first round has begun,
        and while the mirror only lags."""
        runs: list[Ran] = []

        def has_result() -> bool:
            runs.append(self.standby.run("mirror", "verify", name, "--records"))
            only_lags = "[lag]" in runs[-1].out and "[losses]" not in runs[-1].out
            return not only_lags and "Run the command again" not in runs[-1].err

        self.standby.wait("the verification", has_result)
        return runs[-1]


class Switches(MirrorMachine):
    """Two clusters that take over from each other."""

    @initialize()
    def begin(self) -> None:
        world = self.world
        sources = world.folder / "sources.toml"
        sites = [world.new_site(sources_file=str(sources)) for _ in range(2)]
        sources.touch(0o600)
        sources.write_text("".join(f'[{site.folder.name}]\nbrokers = "{site.bootstrap}"\n' for site in sites))
        world.live, self.standby = map(world.start, sites)
        self.apply([("create", LOG), ("create", TABLE)])

    def copy_again(self, topics: list[str]) -> None:
        """Follow the advice for topics that the mirror does not continue."""
        client, name = self.standby.client, self.world.live.folder.name
        for topic in topics:
            client.delete_topic(topic)
        self.standby.wait("a round", lambda: not any("exists here" in n for n in self.standby.status(name)["notes"]))
        self.require(not self.wait_for_mirror(), "a new copy is refused", self.standby.status(name))

    @rule(
        drawn=changes(*IN_TABLE, *IN_LOG, ("schedule",), ("register",), *QUEUE_IN_LOG) | changes(*IN_TABLE),
        during=st.lists(st.sampled_from([*IN_TABLE[:3], *IN_LOG, ("finish_jobs", LOG)]), max_size=2),
        way=st.sampled_from(["planned", "fenced", "killed", "now", "killed now", "now in a transaction"]),
        lock_s=st.none() | st.integers(20, 22),
    )
    def switch(self, drawn, during, way, lock_s=None) -> None:
        world, standby, name = self.world, self.standby, self.world.live.folder.name
        self.apply(drawn)
        if lock_s is not None:
            world.live.client.alter_group_configs(QUEUE, {"share.record.lock.duration.ms": lock_s * 1000})
        standby_contents, at_source = standby.contents(), world.live.contents()
        standby.mirror("create", name, "--readopt")
        refused = self.wait_for_mirror()
        if LOG in standby_contents:
            left = standby.contents()[LOG].records | at_source[LOG].records
            self.require(
                standby_contents[LOG].records.items() <= left.items() or LOG in refused,
                "a mirror deleted records",
                left,
            )
        self.copy_again(refused)
        self.apply(during)
        self.wait_for_mirror()
        verified = self.verify(name)
        if verified.code:
            self.require("[losses]" in verified.out, "verify failed", verified)
            self.copy_again([topic for topic in standby_contents if f"{topic}-" in verified.out])
            verified = self.verify(name)
        before = world.live.contents()
        self.require_equal("verify --records", verified, before, standby.contents())
        result = self.promote(name, way)
        self.require_equal(f"promote ({way})", result, before, standby.contents())
        if "now" in way and SCHEMAS in before:  # the source gives out an ID that is not copied
            world.register()
        configs = [cluster_site.client.group_configs(QUEUE) for cluster_site in (world.live, standby)]
        is_named = f"differ at the source: {QUEUE}" in verified.out
        self.require(configs[0] == configs[1] or (is_named and LOG in standby_contents), "other group configs", configs)
        if way == "fenced":
            with suppress(ClientError), world.live.broker.client(timeout=0.3, delivery_timeout=0.3) as late:
                late.publish(LOG, "k", "late", partition=0)
            self.require(
                world.live.contents()[LOG].records == before[LOG].records, "a fenced source was written", result
            )
        world.live, self.standby = standby, world.live

    def promote(self, name: str, way: str) -> Ran:
        standby = self.standby
        options = ["--now"] if "now" in way else ["--wait", "30"]
        options += [] if way == "fenced" else ["--no-fence"]
        if "killed" in way:
            order = mirrors.send_operation

            def order_and_die(*arguments, **fields) -> None:
                order(*arguments, **fields)
                kill()

            with suppress(Killed), mock.patch.object(mirrors, "send_operation", order_and_die):
                standby.run("mirror", "promote", name, *options)

            def is_promoted() -> bool:  # on a busy machine, the command's only request can expire
                order(standby.client, "promote", name=name, again=True)
                return standby.status(name)["state"] == "promoted"

            standby.wait("the promotion", is_promoted)
            standby.wait("the schedules", lambda: standby.client.schedules(LOG)[0].state == "running")
        with self.world.transaction(TABLE, is_aborted=True) if way == "now in a transaction" else nullcontext():
            return standby.run("mirror", "promote", name, *options)


class Failovers(MirrorMachine):
    """Mirrors that do not end with a planned promotion. Each step has a new standby."""

    drawn = changes(*IN_LOG, ("register",))

    @initialize()
    def begin(self) -> None:
        world = self.world
        world.live = world.start(world.new_site())
        self.name, self.sources = world.live.folder.name, world.folder / "sources.toml"
        self.sources.touch(0o600)
        self.sources.write_text(f'[{self.name}]\nbrokers = "{world.live.bootstrap}"\n')
        self.apply([("create", LOG), ("register",)])

    def follow(self, drawn) -> Site:
        self.apply(drawn)
        self.standby = self.world.start(self.world.new_site(sources_file=str(self.sources)))
        self.standby.mirror("create", self.name)
        self.wait_for_mirror()
        verified = self.verify(self.name)  # it waits for the log starts and the groups
        self.require(verified.code == 0, "verify failed", verified)
        return self.standby

    @contextmanager
    def consumer_at_source(self) -> Iterator[None]:
        """A member of a group with offsets, which holds a promotion back."""
        client = self.world.live.client
        client.reset_group("late", LOG, "earliest")
        with client.consume(LOG, group="late", commit_on_close=False) as consumer:
            next(iter(consumer))
            yield

    @rule(drawn=drawn, is_reopened=st.booleans())
    def promote_with_fence(self, drawn, is_reopened) -> None:
        """Someone may open the source while the command waits. Afterwards, a second standby gives up its promotion."""
        other, site, source = self.follow([]), self.follow(drawn), self.world.live
        command = "mirror", "promote", self.name, "--fence"

        def stop_consumer() -> None:
            if is_reopened:
                mirrors.send_operation(site.client, "fence", name=self.name, withdraw=True)
            stack.close()

        with ExitStack() as stack, at_call(mirrors, "statuses", 2, stop_consumer):
            stack.enter_context(self.consumer_at_source())
            result = site.run(*command, "--wait", "30")
        is_fenced = source.client.topic_configs(LOG)[FENCED].value == "true"
        self.require((result.code, is_fenced) == (0, True), "a promotion has no fence", result)
        with self.consumer_at_source():
            result = other.run(*command, "--wait", "0")
        is_fenced = source.client.topic_configs(LOG)[FENCED].value == "true"
        self.require((result.code, is_fenced) == (1, True), "the fence of another cluster is removed", result)
        with suppress(ClientError), source.broker.client(timeout=0.5, delivery_timeout=0.5) as late:
            late.publish(LOG, "k", "late", at=timedelta(days=1))
            self.require(False, "a fenced source accepts a schedule", result)
        for topic in copied_topics(source.client):
            source.client.alter_topic_configs(topic, {FENCED: None})
        for cluster_site in (site, other):
            self.world.stop(cluster_site)

    @rule(drawn=drawn, way=st.sampled_from(["restore", "restore topics", "delete", "promote"]))
    def lose_the_source(self, drawn, way) -> None:
        world, site = self.world, self.follow(drawn)
        source, before, location = world.live, world.live.contents(), f"{site.folder}-backup"
        self.require(not site.run("backup", "create", location, "--strict").code, "create failed", way)
        source_topics = copied_topics(source.client)
        world.stop(site)
        world.register()  # this ID is not copied
        world.stop(source)
        site = world.start(world.new_site() if "restore" in way else site)
        words = {
            "restore": ["backup", "restore", location],
            "restore topics": ["backup", "restore", location, *(f"--topic={name}" for name in source_topics)],
            "delete": ["mirror", "delete", self.name, "--yes"],
            "promote": ["mirror", "promote", self.name, "--now"],
        }[way]
        result = site.run(*words)
        self.require_equal(way, result, before, site.contents())
        self.require(
            way != "promote" or re.search("any (other )?topic may not", result.err), "a lag passes for 0", result
        )
        number = register(site, "string")
        self.require(number not in world.schema_ids, f"{way}: a schema ID was given out twice", number)
        self.require("restore" not in way or "part of a transaction" in result.err, "a mirror passes for whole", result)
        world.stop(site)
        world.start(source)

    @rule(drawn=drawn)
    def restore_with_own_registry(self, drawn) -> None:
        """The mirror selects the registry, and leaves it alone, because the standby has other schemas."""
        self.apply(drawn)
        world, location = self.world, f"{self.world.new_site().folder}-backup"
        site, copy = (world.start(world.new_site(sources_file=str(self.sources))) for _ in range(2))
        register(site, "int")
        site.mirror("create", self.name)
        site.run("backup", "create", location)
        later, result = register(site, "long"), copy.run("backup", "restore", location)
        self.require(register(copy, "string") > later, "a schema ID was given out twice", result)
        for cluster_site in (site, copy):
            world.stop(cluster_site)

    @rule(drawn=drawn)
    def promote_without_a_topic(self, drawn) -> None:
        """The standby has another topic of the same name, so the source keeps that topic and its schedules."""
        self.apply([*drawn, ("schedule",)])
        self.standby = site = self.world.start(self.world.new_site(sources_file=str(self.sources)))
        site.client.create_topic(LOG, 1)
        site.client.publish(LOG, "own", "record")
        site.mirror("create", self.name)
        self.wait_for_mirror()
        result = site.run("mirror", "promote", self.name, "--no-fence", "--accept", f"topics:{LOG}", "--wait", "30")
        has_schedules = schedule_topic(LOG) in site.client.topics(internal=True)
        self.require((result.code, has_schedules) == (0, False), "schedules are copied without their topic", result)
        self.world.stop(site)

    @rule(drawn=drawn, is_narrowed=st.booleans())
    def promote_some_topics(self, drawn, is_narrowed) -> None:
        """`--topics` leaves the registry out. A topic that stops matching stays mirrored, and gets schedules."""
        world, name = self.world, self.name
        self.apply([("recreate", LOG), *drawn])
        self.standby = site = world.start(world.new_site(sources_file=str(self.sources)))
        site.mirror("create", name, "--topics", LOG)
        site.wait("the topic", lambda: LOG in site.client.topics())
        if is_narrowed:
            site.mirror("create", name, "--topics", TABLE)
        self.apply([("schedule",)])
        result = site.run("mirror", "promote", name, "--no-fence", "--wait", "30")
        selected = {
            topic: topic_contents for topic, topic_contents in world.live.contents().items() if topic != "dlq.letters"
        }
        self.require_equal("promote", result, selected, site.contents())
        world.stop(site)

    @rule(drawn=drawn, pattern=st.sampled_from(["other", ""]))
    def promote_some_groups(self, drawn, pattern) -> None:
        """Groups whose positions were copied stop matching `--groups`, and move on at the source."""
        site = self.follow([*drawn, ("write", LOG), ("commit", LOG), ("finish_jobs", LOG)])
        site.mirror("create", self.name, "--groups", pattern)
        self.apply([("write", LOG), ("commit", LOG), ("finish_jobs", LOG)])
        result = site.run("mirror", "promote", self.name, "--no-fence", "--wait", "30")
        if "no group is copied" not in result.err:
            self.require_equal("promote", result, self.world.live.contents(), site.contents())
        self.require(result.code == 0, "promote failed", result)
        self.world.stop(site)

    @rule(drawn=drawn, change=st.sampled_from(LASTING_CHANGES))
    def change_compaction(self, drawn, change) -> None:
        """Tombstones expire, and the configs change, while the standby is down. It is backed up afterwards."""
        world = self.world
        self.apply([("create", TABLE), ("update", TABLE), ("abort", TABLE)])
        world.live.client.publish(TABLE, "tick", "", partition=0)  # the last record, which compaction removes
        world.set_compaction(COMPACTION_CHANGES[change][0])
        site = self.follow(drawn)
        world.stop(site)
        world.lose_tombstones(change)
        world.start(site)
        refused = self.wait_for_mirror()
        self.require(not refused, "compaction stops a mirror", site.status(self.name))
        site.wait("a round", lambda: site.contents()[TABLE].configs == world.live.contents()[TABLE].configs)
        result = site.run("mirror", "promote", self.name, "--no-fence", "--wait", "2")
        self.require(
            result.code and re.search(rf"{TABLE}-0.*\[losses]", result.err), "lost tombstones are not named", result
        )
        site.run("backup", "create", location := f"{site.folder}-backup")
        world.stop(site)
        self.standby = world.start(world.new_site(sources_file=str(self.sources)))
        result = self.standby.run("backup", "restore", location)
        self.require(f"deleted keys remain: {TABLE}-0" in result.err, "a restore forgets a known loss", result)
        if change != "disabled":
            self.require(self.wait_for_mirror() == [TABLE], "deleted keys are adopted", self.standby.status(self.name))
        world.stop(self.standby)
        self.apply([("delete", TABLE)])

    @rule(drawn=drawn, compacts=st.sampled_from(["source", "standby", "neither"]), is_restarted=st.booleans())
    def stop_compacting(self, drawn, compacts, is_restarted) -> None:
        """Switch compaction off after only one cluster has compacted. A promotion waits only if the clusters differ."""
        world = self.world
        world.live.client.create_topic(TABLE, 1, 1, {**CONFIGS[TABLE], "min.compaction.lag.ms": "3600000"})
        world.live.client.publish_many(TABLE, [("twice", "1"), ("twice", "2")])
        if compacts == "standby":  # a record that only the source has in the last batch stops the partition
            world.write(TABLE)
        site = self.follow(drawn)
        if compacts != "neither":
            (compacting := site if compacts == "standby" else world.live).broker.advance(hours=2)
            compacting.compact()
        world.set_compaction({"cleanup.policy": "delete"})
        site.wait("a round", lambda: site.contents()[TABLE].configs == world.live.contents()[TABLE].configs)
        if is_restarted:
            world.stop(site)
            world.start(site)
        self.require(not self.wait_for_mirror(), "compaction stops a mirror", site.status(self.name))
        is_equal = site.contents()[TABLE].records == world.live.contents()[TABLE].records
        result = site.run("mirror", "promote", self.name, "--no-fence", "--wait", "30" if is_equal else "2")
        self.require(
            (result.code == 0) == is_equal and (is_equal or "[losses]" in result.err), "a wrong result", result
        )
        world.stop(site)
        self.apply([("delete", TABLE)])

    @rule(drawn=drawn, history=st.sampled_from(HISTORIES), is_slow=st.booleans())
    def compact_the_last_record(self, drawn, history, is_slow) -> None:
        """While the standby is down, the source compacts the mirror's last record, perhaps after a rollback.
        The comparison of the two logs may take too long."""
        world, source = self.world, self.world.live
        self.apply([*drawn, ("create", TABLE)])
        world.copy_directory(world.live.folder, world.folder / "saved")
        for key in ("abandoned", "tick"):
            source.client.publish(TABLE, key, "old")
        site = self.follow([])
        world.stop(site)
        if history != "same":
            world.copy_directory(world.folder / "saved", world.live.folder)
            source.client.publish(TABLE, "new" if history == "other record" else "tick", "new")
        for _ in range(2):
            source.client.publish(TABLE, "tick", "new")
        world.compact()
        with mock.patch.object(fetcher, "COMPARISON_S", 0.0) if is_slow else nullcontext():
            world.start(site)
            state = bool(self.wait_for_mirror()), bool(site.status(self.name)["lost_tombstones"])
        expected = history == "other record" and not is_slow, history == "missing record" or is_slow
        self.require(state == expected, "a wrong state", site.status(self.name))
        result = site.run("mirror", "promote", self.name, "--no-fence", "--wait", "30" if history == "same" else "2")
        is_named = result.code and f"{TABLE}-0" in result.err
        self.require(result.code == 0 if history == "same" else is_named, "two histories are joined", result)
        world.stop(site)
        self.apply([("delete", TABLE)])

    @rule(drawn=drawn)
    def back_up_before_late_tombstones(self, drawn) -> None:
        """Tombstones reach the standby shortly before they expire at the source, between two of its backups."""
        world = self.world
        self.apply([("create", TABLE)])
        site = self.follow(drawn)
        location = f"{site.folder}-backup"
        with mock.patch.object(PartitionCopy, "prepare", lambda *_: False):
            world.stop(site)
            world.start(site)
            self.apply([("delete_keys", TABLE), ("compact",)])
            world.advance(hours=20)
            site.run("backup", "create", location)
        self.wait_for_mirror()
        world.advance(hours=6)
        for _ in range(2):
            world.live.client.publish(TABLE, "tick", "")
            self.wait_for_mirror()
            site.compact()
        before, copy = {TABLE: site.contents()[TABLE]}, world.start(world.new_site())
        site.run("backup", "create", location)
        result = copy.run("backup", "restore", location, "-t", TABLE)
        found = list(differences(before, copy.contents()))
        self.require(not found, "a restore has deleted keys", (found, result))
        for cluster_site in (site, copy):
            world.stop(cluster_site)
        self.apply([("delete", TABLE)])

    @rule(drawn=drawn)
    def copy_contradicting_configs(self, drawn) -> None:
        """A later default of the source contradicts a config of its schedule topic. Each kind of copy must take it."""
        world, default = self.world, "log.cleaner.max.compaction.lag.ms"
        self.apply([*drawn, ("schedule",)])
        ClusterAccess(world.live.client).set_configs(None, {default: "120000"})
        before, location = world.live.contents(), f"{world.new_site().folder}-backup"
        world.live.run("backup", "create", location)
        site = world.start(world.new_site())
        self.require_equal("restore", site.run("backup", "restore", location), before, site.contents())
        world.stop(site)
        site = self.follow([])
        site.mirror("promote", self.name, "--wait", "30", "--fence")
        copied = site.contents()[schedule_topic(LOG)].last_values
        self.require(copied == before[schedule_topic(LOG)].last_values, "other schedules", copied)
        world.stop(site)
        for topic in copied_topics(world.live.client):
            world.live.client.alter_topic_configs(topic, {FENCED: None})
        ClusterAccess(world.live.client).set_configs(None, {default: None})

    @rule(drawn=drawn, is_lag_known=st.booleans())
    def promote_behind_a_transaction(self, drawn, is_lag_known) -> None:
        """An open transaction holds records back, but not the offsets of their application."""
        site = self.follow(drawn)
        with self.world.transaction(LOG, is_aborted=True):
            self.apply([("write", LOG), ("commit", LOG)])
            site.wait("the lag", lambda: site.partition(self.name, LOG)["lag_records"])
            with nullcontext() if is_lag_known else mock.patch.object(PartitionCopy, "prepare", lambda *_: False):
                if not is_lag_known:
                    self.world.stop(site)
                    self.world.start(site)
                output = site.mirror("promote", self.name, "--no-fence", "--now")
        self.require(re.search(rf"the last records of .*{LOG}.*skip", output), "skipped input is not named", output)
        self.world.stop(site)

    @rule(drawn=drawn, is_source_lost=st.booleans())
    def promote_a_deleted_topic(self, drawn, is_source_lost) -> None:
        world, site = self.world, self.follow(drawn)
        world.recreate(LOG)
        site.wait("the obstacle", lambda: f"created again at the source: {LOG}" in site.mirror("status", self.name))
        site.wait("the stop", lambda: site.partition(self.name, LOG)["state"] == "stopped")
        if is_source_lost:
            world.stop(world.live)
            site.wait("the failure", lambda: site.status(self.name)["error"])
        output = site.mirror("promote", self.name, "--no-fence", "--now")
        self.require(f"created again at the source: {LOG}" in output, "a known difference is not named", output)
        self.require("unknown for" in output, "an unknown lag passes for 0", output)
        world.stop(site)
        if is_source_lost:
            world.start(world.live)

    @rule(drawn=drawn)
    def promote_without_a_dead_letter(self, drawn) -> None:
        """A job is rejected while its dead letter topic is fenced, as by an earlier wave."""
        client, letters = self.world.live.client, "dlq.letters"
        if letters not in client.topics():
            client.create_topic(letters, 1, configs={"errors.deadletterqueue.group.enable": "true"})
        client.alter_topic_configs(letters, {FENCED: "true"})
        before = client.offsets(letters)
        client.alter_group_configs(QUEUE, {"errors.deadletterqueue.topic.name": letters})
        self.apply([("finish_jobs", LOG), ("write", LOG)])
        with client.consume(LOG, group=QUEUE, protocol="share") as jobs:
            jobs.reject(next(jobs))
            jobs.commit()
        site = self.follow([])
        output = site.mirror("promote", self.name, "--no-fence", "--wait", "30")
        self.require(f"run again here: {QUEUE}" in output, "a repeated job is not named", output)
        self.world.stop(site)
        client.alter_topic_configs(letters, {FENCED: None})
        self.world.live.wait("the dead letter", lambda: client.offsets(letters) != before)
        self.apply(drawn)

    @rule(drawn=drawn)
    def promote_with_leftovers(self, drawn) -> None:
        """The standby has topics that the source lacks, as after a switch back, and a restored one that differs."""
        self.apply([*drawn, ("write", LOG), ("schedule",)])
        world, first = self.world, self.follow([])
        first.run("backup", "create", location := f"{first.folder}-backup")
        world.stop(first)
        world.live.client.delete_records(LOG, 0, world.live.client.offsets(LOG)[0][1])
        self.standby = site = world.start(world.new_site(sources_file=str(self.sources)))
        site.client.create_topic("gone", 1, configs={FENCED: "true"})
        site.run("backup", "restore", location)
        world.live.client.create_topic("empty", 1)
        site.client.create_topic("empty", 1)
        site.client.publish("empty", None, "deleted at the source", at=timedelta(days=300))
        self.wait_for_mirror()
        output = site.mirror("promote", self.name, "--no-fence", "--accept", f"topics:{LOG}", "--wait", "30")
        for expected in (f"{schedule_topic('empty')} and gone", f"nebula schedule reconcile {LOG}"):
            self.require(expected in output, "a topic that differs is not named", output)
        world.stop(site)
        self.apply([("delete", "empty"), ("write", LOG)])

    @rule(drawn=drawn)
    def delete_and_resume(self, drawn) -> None:
        site = self.follow(drawn)
        site.mirror("delete", self.name, "--yes")
        self.apply([("register",)])
        site.mirror("create", self.name, "--readopt")
        self.require(not self.wait_for_mirror(), "a deleted mirror does not resume", site.status(self.name))
        self.world.stop(site)

    @rule(drawn=drawn, number=st.sampled_from([signal.SIGTERM, signal.SIGHUP, signal.SIGKILL]))
    def abandon_promotion(self, drawn, number) -> None:
        """A consumer at the source holds the promotion back, and stops after the operator has given up."""
        site, source, name = self.follow(drawn), self.world.live, self.name
        command = "mirror", "promote", name, "--fence"
        with self.consumer_at_source():
            if number == signal.SIGKILL:
                for order in ("fence", "promote"):
                    mirrors.send_operation(site.client, order, name=name)
                result = site.run(*command, "--wait", "0")
            else:
                earlier = signal.signal(number, lambda *_: self.require(False, "a signal is not handled", number))
                try:
                    with at_call(mirrors, "statuses", 2, lambda: signal.raise_signal(number)):
                        result = site.run(*command)
                finally:
                    signal.signal(number, earlier)
        verified, fence = self.verify(name), source.client.topic_configs(LOG)[FENCED].value
        outcome = bool(result.code), verified.code, site.status(name)["state"], fence
        self.require(outcome == (True, 0, "active", "false"), "an abandoned promotion goes on", (outcome, result))
        self.world.stop(site)
