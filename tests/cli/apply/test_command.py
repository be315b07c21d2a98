"""`nebula apply` against a scripted cluster: what it sends, what it reports, and how its work grows."""

import os
from types import SimpleNamespace

from nebula.backup.cluster_access import ROWS_PER_REQUEST, ClusterAccess
from nebula.cli.apply import command
from nebula.client import Acl, AclFilter, TopicPartition, User
from nebula.client.core.connections.apis import DESCRIBE_CONFIGS
from nebula.errors import InvalidConfig, NotAuthorised, TimedOut
from nebula.wire.scram import HASHES, derive_keys, salt_password
from tests.cli.apply.files import acl_entry
from tests.cli.fake_cluster import FakeClusterCase, configs, partition
from tests.support.work import growth

TIER = "quick"

RETENTION = '[topics.t]\nconfigs.retention.ms = "1d"\n'


class ScriptedAccess(ClusterAccess):
    """Responds to the requests for many topics. The `case` has their configs, and the refusal of a change."""

    def __init__(self, case):
        self.client, self.case = case.client, case
        self._core = SimpleNamespace(cluster=None, settings=SimpleNamespace(request_timeout=1))

    def forget_other_addresses(self):
        pass

    def defaults(self):
        return {}

    def _run(self, begin):
        _cluster, api_key, _field, rows, more, _what = begin.args
        self.case.requests.append(api_key)
        return {name: self._respond(api_key, name, row, more) for name, row in rows.items()}

    def _respond(self, api_key, name, row, more):
        own = self.case.configs.setdefault(name, {})
        if api_key == DESCRIBE_CONFIGS:
            rows = ({"name": key, "value": value, "config_source": 1, "read_only": False} for key, value in own.items())
            return {"configs": list(rows)}
        if self.case.refusal is None and not more["validate_only"]:
            self.client.changes.append(("configure", name))
            own |= {each["name"]: each["value"] for each in row["configs"] if self.case.keeps_changes}
        return self.case.refusal or {}


class CommandTests(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.topics["t"] = [partition(0, (1,))]
        self.requests, self.refusal, self.keeps_changes, self.acls = [], None, True, []
        self.responses |= {"acls": self.acls, "add_acls": self.acls.extend}
        self.patch(command, "ClusterAccess", lambda _client: ScriptedAccess(self))
        self.patch(command, "time", self.time)

    def apply(self, status, text, options="", *phrases, **checks):
        return self.expect(status, f"apply {self.file('cluster.toml', text)} {options}", *phrases, **checks)

    def test_only_yes_changes_the_cluster_and_only_once(self):
        """If this failed, a plan would change the cluster, a second run repeat a change, or --check miss drift."""
        self.apply(0, RETENTION, "", "DELETES RECORDS", "would make 1 change, of which 1 deletes records")
        self.apply(10, RETENTION, "--check -o json", '"deletes_records": true')
        self.apply(0, RETENTION, "--yes", "made 1 change", changes=[("configure", "t")])
        self.apply(0, RETENTION, "--yes", "no changes")
        self.assertEqual(self.apply(0, RETENTION, "--check -o json").out, "[]\n")

    def test_a_refusal_of_the_cluster_comes_before_any_change(self):
        """If this failed, a file with a mistake would be applied in part."""
        self.refusal = InvalidConfig("no bucket")
        self.apply(1, acl_entry(more="deny = true") + RETENTION, "--yes", "line 7, topics.t: no bucket. Nothing was")

    def test_a_plan_needs_no_permission_to_write(self):
        """If this failed, a drift check would need a user who can change the cluster."""
        self.refusal = NotAuthorised("not authorized")
        self.apply(10, RETENTION, "--check")
        self.apply(1, RETENTION, "--yes", "not authorized")

    def test_an_unknown_state_is_no_match(self):
        """If this failed, --check would pass for a cluster that it could not read."""
        self.responses["acls"] = NotAuthorised()
        self.apply(1, "[[acls]]", "--check --prune", without=["matches"])

    def test_success_is_verified(self):
        """If this failed, status 0 would be reported for a cluster that does not match."""
        self.keeps_changes = False
        self.apply(1, RETENTION, "--yes", "still differs", without=["made"], changes=[("configure", "t")])

    def test_a_failure_stops_the_later_steps(self):
        """If this failed, access would be granted although the ACL that limits it is missing."""
        self.responses["add_acls"] = TimedOut()
        denial = Acl("User:a", "read", "topic", "t", allow=False)
        text = acl_entry(name="*") + acl_entry(more="deny = true")
        self.apply(3, text, "--yes", "0 of 2 changes; a rerun continues", changes=[("add_acls", [denial])])

    def test_prune_removes_exactly_one_acl(self):
        """If this failed, pruning an ACL would also remove similar ones that the file has."""
        self.acls += [Acl("User:a", "read", "topic", "t"), Acl("User:a", "read", "topic", "t", True)]
        self.responses["remove_acls"] = lambda _wanted: self.acls.pop()
        wanted = AclFilter("User:a", "read", "topic", "t", "prefix", True, "*")
        self.apply(0, acl_entry(), "--prune --yes", changes=[("remove_acls", wanted)])

    def test_prune_does_not_lock_out_its_own_user(self):
        """If this failed, a CI job would remove its own permissions halfway, and could not be run again."""
        self.acls.append(Acl("User:ci", "all", "cluster"))
        self.patch(command, "connect", lambda *_brokers, **_settings: self.client)
        os.environ["NEBULA_USER"] = "ci"
        self.apply(1, acl_entry(), "--prune --yes", "would remove its own ACL (allow all on cluster)")
        self.apply(10, '[[acls]]\nuser = "ci"\noperations = ["alter"]\nkind = "cluster"', "--prune --check")
        denial = '[[acls]]\nuser = "*"\noperations = ["all"]\nkind = "cluster"\ndeny = true\n'
        self.apply(1, denial, "--yes", "line 1", "(deny all on cluster) would lock it out")
        self.apply(10, denial + 'host = "127.0.0.9"', "--check")
        self.acls.append(Acl("User:ci", "alter-configs", "topic", "t", True))
        self.apply(1, denial.replace("*", "ci").replace("true", "false") + "[topics.t1]", "--prune", "topic prefix t)")
        os.environ["NEBULA_USER"] = "admin"
        self.apply(10, denial, "--check")
        self.apply(10, acl_entry(), "--prune --check", "- acl User:ci")

    def test_passwords_are_compared_with_the_credentials(self):
        """If this failed, each run would end a user's sessions, or a new or half-set password would be missed."""
        keys = {each: derive_keys(each, salt_password(each, "old", b"s", 1)).stored.hex() for each in HASHES}
        self.reports["credentials"] = [["a", each, 1, b"s".hex(), key, ""] for each, key in keys.items()]
        self.responses["users"] = [User("a", tuple(HASHES))]
        text = '[users.a]\npassword_env = "PASSWORD"'
        os.environ["PASSWORD"] = "sesame"
        self.apply(10, text, "--check", "~ user a: new password", without=["sesame"])
        os.environ["PASSWORD"] = "old"
        self.apply(0, text, "--check")
        self.reports["credentials"].pop()
        self.apply(10, text, "--check")
        os.environ["NEBULA_USER"] = "a"
        self.patch(command, "connect", lambda *_brokers, **_settings: self.client)
        self.apply(1, text, "--yes", "would lock it out")

    def test_replication_factors(self):
        """If this failed, a topic would lose its running replicas, or wait for nodes that do not exist."""
        self.apply(1, "[topics.t]\nreplicas = 4", "--yes", "line 2, topics.t.replicas: The cluster has only 3")
        self.responses["move_replicas"] = lambda moves: self.topics.update(t=[partition(0, *moves.values())])
        for factor, goal in ((3, [1, 2, 3]), (2, [2, 3])):
            changes = [("move_replicas", {TopicPartition("t", 0): goal})]
            self.apply(0, f"[topics.t]\nreplicas = {factor}", "--yes", "in the background", changes=changes)
            self.stop_node(1)

    def test_too_many_partitions_in_total(self):
        """If this failed, a file with too many partitions would be applied up to the cluster's limit."""
        self.responses["node_configs"] = configs({"nebula.max.partitions": "6", "num.partitions": "3"})
        self.apply(0, "[topics.a]\n[topics.b]\npartitions = 2")
        self.apply(1, "[topics.a]\n[topics.b]", "--yes", "would have 7 partitions")

    def test_the_work_of_a_plan_is_linear(self):
        """If this failed, the plan for a large cluster would take minutes, or a request for each topic."""

        def prepare(size):
            names = [f"t{number}" for number in range(size)]
            self.topics = {name: [partition()] for name in names}
            self.acls[:] = [Acl(f"User:{user}", "read", "topic", name) for name in names for user in "ab"]
            self.requests.clear()
            text = "[cluster.configs]\nlog.retention.ms = 1\n" + "".join(
                f"[topics.{name}]\nconfigs.segment.ms = 1\n{acl_entry(name=name)}{acl_entry('c', name=name)}"
                for name in names
            )
            return lambda: self.apply(10, text, "--check --prune", f"{3 * size + 1} changes")

        self.assertLess(growth(prepare, 6), 10)
        prepare(ROWS_PER_REQUEST + 1)()
        self.assertEqual(len(self.requests), 5)  # two to read the topics, two to validate them, one for the defaults

    def test_a_partial_export_fails(self):
        """If this failed, a file that lacks topics would be kept as the cluster's whole configuration."""
        self.patch(command, "read_all", lambda _cluster: SimpleNamespace(acls=None))
        self.patch(command, "export_state", lambda _state: "[topics.t]")
        for hides, status in (False, 0), (True, 1):
            self.patch(ScriptedAccess, "hides_topics", lambda _cluster, _denied, hides=hides: hides)
            self.assertEqual(self.expect(status, "apply --export").out, "[topics.t]")
