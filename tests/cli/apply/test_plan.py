"""The plan of `nebula apply`: its changes, removals and marks, and their order."""

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.apply.current import CurrentState, ExistingTopic
from nebula.cli.apply.declaration import Mistake
from nebula.cli.apply.export import export_state
from nebula.cli.apply.plan import Step, plan_changes
from nebula.client import Acl
from nebula.cluster.config_edits import topic_defaults
from nebula.records.celery_topics import celery_configs
from tests.cli.apply.files import acl_entry, declare

TIER = "quick"

DAY = 86_400_000
READ = Acl("User:a", "read", "topic", "t")


def cluster(defaults=(), topics=(), **more):
    """A state whose topics have two partitions of three replicas, and the given configs."""
    known = {name: ExistingTopic([3, 3], configs) for name, configs in dict(topics).items()}
    return CurrentState(known, dict(defaults), topic_defaults(dict(defaults)), **more)


def changes(text, state, prune=False):
    return plan_changes(declare(text), state, prune).changes


class PruningTests(SynchronousTestCase):
    def setUp(self):
        self.state = cluster(
            {"log.retention.ms": str(DAY)},
            {"t": {"segment.ms": "5", "nebula.mirror.promoted": "x"}, "other": {"segment.ms": "5"}},
            groups={"g": {"share.delivery.count.limit": "3"}},
            users={"admin", "old"},
            acls={READ},
            quotas={(("user", "a"),): {"producer_byte_rate": 1.0}},
        )
        self.bare = "[cluster]\n[topics.t]\n[groups.g]\n[users.admin]\n[[acls]]\n[[quotas]]"

    def test_nothing_is_removed_without_prune(self):
        """If this failed, a partial file would remove ACLs or configs, or not mention those that stay."""
        plan = plan_changes(declare(self.bare), self.state, prune=False)
        self.assertEqual(plan.changes, [])
        self.assertEqual(
            [note.partition(": ")[2] for note in plan.notes], ["1 ACL, 3 configs, 1 quota", "other", "old"]
        )

    def test_the_configs_of_workers_stay_unless_the_file_has_them(self):
        """If this failed, --prune would turn a queue's dead letters off, or a worker's start would be drift."""
        name, size = "errors.deadletterqueue.topic.name", {"max.message.bytes": "2000000"}
        letters = {"errors.deadletterqueue.group.enable": "true", "retention.ms": "-1", **size}
        queue = {name: "dlq.g", "errors.deadletterqueue.copy.record.enable": "true"}
        state = cluster({}, {"dlq.g": letters, "retry.g": size, "t": size}, groups={"g": queue, "other": queue})
        for text, expected in (
            ('[groups.g]\n[topics."dlq.g"]\n[topics."retry.g"]', []),
            (f'[groups.g]\nconfigs.{name} = ""', [{name: ""}]),
            ('[topics."dlq.g"]\nconfigs.retention.ms = 5', [{"retention.ms": "5"}]),
            ("[topics.t]\n[groups.other]", [dict.fromkeys(size), {name: None}]),
        ):
            self.assertEqual([each.value for each in changes(text, state, prune=True)], expected)
        self.assertEqual(plan_changes(declare("[groups.g]"), state, prune=False).notes, [])

    def test_a_retry_topic_that_has_grown(self):
        """If this failed, a file that was written for 0.6.0 would be refused once the nodes manage its retry topic."""
        state = cluster({}, {"retry.g": {"nebula.retries.group": "g", "nebula.retries.topics": "a,b"}})
        state.topics["retry.g"] = replace(state.topics["retry.g"], replicas=[1, 1])
        for partitions, expected in ((1, []), (3, [3])):
            found = changes(f'[topics."retry.g"]\npartitions = {partitions}', state, prune=True)
            self.assertEqual([each.value for each in found], expected)

    def test_a_pause_stays_unless_the_file_names_it(self):
        """If this failed, a deployment would resume a queue that an operator or a handler has paused."""
        running = "nebula.max.running.jobs"
        state = cluster({}, {}, groups={"g": {"nebula.paused": "true", "nebula.paused.until": "1" * 13, running: "3"}})
        for lines, expected in (
            ("configs.nebula.max.jobs.per.second = 0.5", {"nebula.max.jobs.per.second": "0.5", running: None}),
            (f"configs.nebula.paused = false\nconfigs.{running} = 3", {"nebula.paused": "false"}),
        ):
            self.assertEqual([each.value for each in changes(f"[groups.g]\n{lines}", state, prune=True)], [expected])

    def test_prune_removes_no_topic_no_user_and_no_state_of_a_mirror(self):
        """If this failed, --prune would leave a permission granted, or remove more than the file covers."""
        self.assertEqual(
            [(each.kind, each.value) for each in changes(self.bare, self.state, prune=True)],
            [
                ("cluster", {"log.retention.ms": None}),
                ("topic", {"segment.ms": None}),
                ("group", {"share.delivery.count.limit": None}),
                ("quota", ((("user", "a"),), {"producer_byte_rate": None})),
                ("acl", READ),
            ],
        )

    def test_prune_spares_absent_sections(self):
        """If this failed, a team's file of topics would remove all ACLs of the cluster."""
        plan = plan_changes(declare("[topics.t]\nconfigs.segment.ms = 5"), self.state, prune=True)
        self.assertEqual(plan.changes, [])
        self.assertIn("the file lacks: cluster, acls, quotas", plan.notes[0])


class DeletionTests(SynchronousTestCase):
    def test_changes_that_delete_records_are_marked(self):
        """If this failed, a plan would delete records without a mark, or mark a harmless change."""
        state = cluster({"log.retention.ms": str(30 * DAY)}, {"t": {}, "kept": {"retention.ms": "-1"}})
        for text, prune, marks in (
            ('[topics.t]\nconfigs.retention.ms = "10d"', False, ["This deletes records older than 10 days"]),
            ('[topics.t]\nconfigs.retention.ms = "40d"', False, [""]),
            ('[topics.t]\nconfigs.cleanup.policy = "compact"', False, ["Compaction will delete"]),
            ('[topics.new]\nconfigs.retention.ms = "1s"', False, [""]),
            ("[topics.kept]", True, ["This deletes records older than 30 days"]),
            ('[cluster.configs]\nlog.retention.ms = "1d"', False, ["In t: This deletes records older than 1 day"]),
            ("[cluster]", True, [""]),
            ("[cluster.configs]\nnebula.tier.grace.ms = 0", False, ["This deletes the objects"]),
        ):
            found = [each.deletes for each in changes(text, state, prune)]
            self.assertEqual([each[: len(mark) or None] for each, mark in zip(found, marks, strict=True)], marks, text)

    def test_no_state_in_between_deletes_records(self):
        """If this failed, moving a retention between a topic and the defaults would delete records on the way."""
        for state, text, steps in (
            (
                cluster({"log.retention.ms": "-1"}, {"t": {}}),
                '[cluster.configs]\nlog.retention.ms = "1d"\n[topics.t]\nconfigs.retention.ms = -1',
                [Step.CONFIGURE_TOPICS_FIRST, Step.CONFIGURE_CLUSTER],
            ),
            (
                cluster({}, {"t": {"retention.ms": "-1"}}),
                "[cluster.configs]\nlog.retention.ms = -1\n[topics.t]",
                [Step.CONFIGURE_CLUSTER, Step.CONFIGURE_TOPICS],
            ),
        ):
            found = [(each.step, each.deletes) for each in changes(text, state, prune=True)]
            self.assertEqual(found, [(step, "") for step in steps])

    def test_a_change_without_a_safe_order_is_refused(self):
        """If this failed, records that both the old and the new state keep would be deleted."""
        state = cluster({"log.retention.ms": str(DAY)}, {"t": {"retention.ms": "-1"}})
        text = (
            "[cluster.configs]\nlog.retention.ms = -1\nlog.retention.bytes = 1\n[topics.t.configs]\nretention.bytes=-1"
        )
        self.assertIn("either order", self.assertRaises(Mistake, changes, text, state, prune=True).text)

    def test_the_end_of_a_protection_is_noted(self):
        """If this failed, --prune would end a topic's protection unnoticed."""
        (change,) = changes("[topics.t]", cluster({}, {"t": {"nebula.deletion.protection": "true"}}), prune=True)
        self.assertIn("no longer protected", change.warning)


class PlanTests(SynchronousTestCase):
    def test_denials_come_first_and_go_last(self):
        """If this failed, an interrupted run would grant what neither the old nor the new file grants."""
        old = {READ._replace(name="old"), READ._replace(name="old", allow=False)}
        text = acl_entry(name="*") + acl_entry(more="deny = true") + '[users.a]\npassword_env = "BILLING_PASSWORD"'
        found = [(each.action, each.detail) for each in changes(text, cluster(acls=old), prune=True)]
        self.assertEqual(
            found,
            [
                ("create", "deny read on topic t"),
                ("create", "allow read on topic *"),
                ("create", ""),
                ("remove", "allow read on topic old"),
                ("remove", "deny read on topic old"),
            ],
        )

    def test_counts_of_an_existing_topic(self):
        """If this failed, drift in partitions or replicas would be missed, or an omitted count be reset."""
        state = cluster({}, {"t": {}})
        self.assertEqual(changes("[topics.t]", state) + changes("[topics.t]\npartitions = 2\nreplicas = 3", state), [])
        found = [(each.step, each.value) for each in changes("[topics.t]\npartitions = 4\nreplicas = 1", state)]
        self.assertEqual(found, [(Step.ADD_PARTITIONS, 4), (Step.CHANGE_REPLICATION, 1)])

    def test_what_the_cluster_cannot_have(self):
        """If this failed, a run would fail halfway, or disturb a restore."""
        state = cluster({}, {"t": {}, "filling": {"nebula.restoring": "true"}}, acls=None)
        bound = "[cluster.configs]\ngroup.share.max.delivery.count.limit = 6\n"
        lag = "[cluster.configs]\nlog.cleaner.max.compaction.lag.ms = 6\n"
        for text, path in (
            ("[topics.t]\npartitions = 1", ("topics", "t", "partitions")),
            ("[topics.filling]\nconfigs.retention.ms = 1", ("topics", "filling")),
            ('[topics."__schedules.t"]', ("topics", "__schedules.t")),
            ("[users.new]", ("users", "new")),
            (acl_entry(), ("acls",)),
            (bound + "[groups.g]\nconfigs.share.delivery.count.limit = 7", ("groups", "g")),
            (lag + "[topics.new]\nconfigs.min.compaction.lag.ms = 7", ("topics", "new")),
        ):
            self.assertEqual(self.assertRaises(Mistake, changes, text, state).path, path)


class ExportTests(SynchronousTestCase):
    def test_an_exported_file_plans_nothing(self):
        """If this failed, applying the file of a cluster would change that cluster, or be refused."""
        configs = {"retention.ms": "90000", "retention.bytes": "-1", "segment.bytes": "1025", "cleanup.policy": ""}
        state = cluster(
            {"log.retention.ms": str(DAY), "log.cleaner.min.cleanable.ratio": "0.125"},
            {"a.b": configs | {"write.caching": "true", "nebula.mirror": "old/1"}, "1": {}},
            groups={'g "ü" \\': {"share.auto.offset.reset": "earliest"}},
            users={"a@b.c"},
            acls={
                READ,
                READ._replace(operation="write"),
                Acl("User:a:b", "all", "cluster", allow=False, host="::1"),
                Acl("Group:ops", "describe", "transactional-id", "x.", True),
            },
            quotas={
                (("client-id", None), ("user", "a")): {"producer_byte_rate": 2048.0, "request_percentage": 1.125},
                (("ip", "10.0.0.1"),): {"connection_creation_rate": 5.0},
            },
        )
        text = export_state(state)
        self.assertEqual(changes(text, state, prune=True), [])
        self.assertEqual(len(changes(text, cluster(users=state.users))), 10)
        self.assertIn('configs."retention.ms" = "90s"\n', text)

    def test_the_file_of_an_empty_cluster_prunes_everything(self):
        """If this failed, --check would miss the first ACL or quota that somebody adds by hand."""
        later = cluster({"log.retention.ms": "-1"}, acls={READ}, quotas={(("user", None),): {"request_percentage": 1}})
        found = changes(export_state(cluster()), later, prune=True)
        self.assertEqual([each.kind for each in found], ["cluster", "quota", "acl"])

    def test_an_acl_that_never_matches_is_a_comment(self):
        """If this failed, an ACL from another tool would make the exported file invalid."""
        state = cluster(acls={READ, READ._replace(name="t*")})
        self.assertIn('# name = "t*"', export_state(state))
        self.assertEqual([*declare(export_state(state)).acls], [READ])


class NameTests(SynchronousTestCase):
    def test_an_export_can_be_applied(self):
        """If this failed, a name from another tool would hide text, make the file invalid, or change its meaning."""
        limit, rate = {"share.delivery.count.limit": "3"}, {"producer_byte_rate": 1.0}
        quotas = {(("user", name),): rate for name in ("User:a", "<default>", "b")}
        state = cluster(
            groups={"a\u202eb": limit, "c\x01": limit, "\U000e0001": limit}, users={"User:a"}, quotas=quotas
        )
        text = export_state(state)
        self.assertTrue(text.replace("\n", "").isprintable())
        self.assertEqual(changes(text, state), [])

    def test_the_configs_of_celerys_topics_are_kept(self):
        """If this failed, --prune would let waiting tasks expire."""
        topics = {f"{space}.{rest}": celery_configs(rest) for space in ("celery", "shop") for rest in ("q", "_results")}
        topics |= {"shop._bindings": celery_configs("_bindings"), "other.q": celery_configs("q")}
        text = "".join(f'[topics."{name}"]\n' for name in topics)
        self.assertEqual([each.name for each in changes(text, cluster(topics=topics), prune=True)], ["other.q"])
