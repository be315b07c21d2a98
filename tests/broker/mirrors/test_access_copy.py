"""The ACLs, users, quotas and group configs that a mirror adds, changes and removes."""

import json

from nebula.broker.kafka.apis.acls import parse_rule
from nebula.broker.mirrors import access_copy
from nebula.broker.security.clients.stored_credentials import parse_credential
from nebula.client.core.administration.acls import Acl, acl_fields
from nebula.cluster.access.acls import AddRules
from nebula.cluster.access.quotas import AlterQuotas
from nebula.cluster.commands import EditConfigs
from nebula.errors.client import NotAuthorised, from_kafka
from nebula.wire import errors
from tests.broker.mirrors.manual_mirror import ManualMirrorCase

TIER = "quick"

ALLOW, DENY = Acl("User:alice", "read", "topic", "*"), Acl("User:alice", "read", "topic", "salaries", allow=False)
OWN = Acl("User:operator", "read", "topic", "*")
RATE = "producer_byte_rate"
LOCK, LIMIT = "share.record.lock.duration.ms", "share.delivery.count.limit"


def rules(*acls):
    return {parse_rule(acl_fields(acl)) for acl in acls}


def credential(user, salt, mechanism="SCRAM-SHA-256"):
    return [user, mechanism, 4096, salt, "00" * 32, "00" * 32]


class OptionTests(ManualMirrorCase):
    def test_only_the_requested_kinds_are_copied(self):
        """If this failed, the source's users would get access here without --access or --users."""
        self.source.acls, self.source.credentials, self.source.quotas = (
            [ALLOW],
            [credential("alice", "01")],
            {"alice": {RATE: 5.0}},
        )
        access = self.state.access
        for self.authorizer.enabled, options, counts in (
            (True, {}, (0, 0, 0)),
            (False, {"users": True}, (1, 0, 0)),
            (True, {"access": True}, (1, 1, 0)),
            (True, {"users": True}, (1, 1, 1)),
        ):
            self.order("create", groups="", **options)
            self.run_for(1.5)
            self.assertEqual(
                (len(access.quotas.rows), len(access.acls.rules), len(access.users.credentials)), counts, options
            )


class AclTests(ManualMirrorCase):
    def test_copies_follow_the_source(self):
        """If this failed, a revoked permission would stay, or this cluster's own ACLs would be removed."""
        self.node.submit(AddRules(tuple(rules(OWN))))
        self.source.acls = [ALLOW, DENY]
        self.follow(access=True)
        self.assertEqual(self.state.access.acls.rules, rules(OWN, ALLOW, DENY))
        self.assertRegex(self.notes(), r"`nebula user add`: alice\n.*keeps 1 ACL .*: operator")
        self.source.acls = [DENY]
        self.next_round()
        self.assertEqual(self.state.access.acls.rules, rules(OWN, DENY))

    def test_a_denial_outlasts_its_permission(self):
        """If this failed, a user could read a forbidden topic between two commands of a round."""
        self.patch(access_copy, "MAX_ACLS_PER_REQUEST", 1)
        self.follow(access=True)
        submit, before_each = self.node.cluster.submit, []
        self.node.cluster.submit = lambda command: (
            before_each.append(set(self.state.access.acls.rules)) or submit(command)
        )
        for self.source.acls in ([ALLOW, DENY], []):
            self.next_round()
        self.assertEqual(before_each, [set(), rules(DENY), rules(ALLOW, DENY), rules(DENY)])

    def test_acls_that_are_not_copied_prevent_a_promotion(self):
        """If this failed, a promotion would succeed without a denial that --access was to copy."""
        self.source.acls = [DENY._replace(principal="nobody")]
        self.follow(access=True)
        self.assertFalse(self.promote())
        self.assert_obstacles(r"ACLs are not copied: nobody.*\[configs\]")
        self.assertTrue(self.promote("configs:access"))

    def test_acls_that_cannot_be_listed(self):
        """If this failed, an error would remove the copies, or a refusal would not block the promotion."""
        self.source.acls = [DENY]
        self.follow(access=True)
        for code, is_error in ((errors.SECURITY_DISABLED, False), (errors.CLUSTER_AUTHORIZATION_FAILED, True)):
            self.source.failures["listed"] = from_kafka(code)
            self.next_round()
            self.assertEqual((bool(self.status()["obstacles"]), self.state.access.acls.rules), (is_error, rules(DENY)))

    def test_an_own_acl_that_the_source_had_too(self):
        """If this failed, the source could remove a denial that was set here."""
        self.node.submit(AddRules(tuple(rules(DENY))))
        self.source.acls = [ALLOW, DENY]
        self.follow(access=True)
        self.source.acls = []
        self.next_round()
        self.assertEqual(self.state.access.acls.rules, rules(DENY))


class UserTests(ManualMirrorCase):
    def salts(self):
        return {
            user: [credential.salt for credential in row.values()]
            for user, row in self.state.access.users.credentials.items()
        }

    def add_here(self, user, salt):
        self.node.submit(parse_credential(json.dumps(credential(user, salt))))

    def test_copies_follow_the_source(self):
        """If this failed, a removed user or an old password would work here, or operators would be locked out."""
        for user, salt in {"admin": "01", "own": "ff", "local": "ff", "earlier": "01"}.items():
            self.add_here(user, salt)
        own = {"admin": ["01"], "own": ["ff"], "local": ["ff"]}
        self.source.credentials = [credential(user, "01") for user in ("admin", "own", "earlier", "alice", "bob")]
        self.source.credentials.append(credential("alice", "02", "SCRAM-SHA-512"))
        self.follow(users=True)
        self.assertEqual(self.salts(), own | {"earlier": ["01"], "alice": ["01", "02"], "bob": ["01"]})
        self.assertIn("`nebula user list`: local and own", self.notes())
        self.source.credentials = [credential(user, "03") for user in ("admin", "alice")]
        self.next_round()
        self.assertEqual(self.salts(), own | {"alice": ["03"]})
        self.add_here("bob", "ff")
        self.next_round()
        self.assertEqual(self.salts()["bob"], ["ff"])

    def test_users_that_cannot_be_listed_stay(self):
        """If this failed, a refusal at the source would remove all copied users."""
        self.source.credentials = [credential("alice", "01")]
        self.follow(users=True)
        self.source.failures["report"] = NotAuthorised()
        self.next_round()
        self.assertEqual(self.salts(), {"alice": ["01"]})
        self.assertIn("users are not copied", self.notes())


class QuotaTests(ManualMirrorCase):
    def test_copies_follow_the_source(self):
        """If this failed, a changed or removed quota would stay, or this cluster's own would be removed."""
        self.node.submit(AlterQuotas((("user", "own"),), ((RATE, 1.0),)))
        self.source.quotas = {user: {RATE: 5.0} for user in ("changed", "removed", "same")}
        self.follow(access=True)
        self.source.quotas = {"changed": {RATE: 6.0}, "same": {RATE: 5.0}}
        self.next_round()
        rates = {entity[0][1]: values[RATE] for entity, values in self.state.access.quotas.rows.items()}
        self.assertEqual(rates, {"own": 1.0, "changed": 6.0, "same": 5.0})
        self.assertIn("keeps 1 quota that", self.notes())
        self.node.submit(AlterQuotas((("user", "removed"),), ((RATE, 1.0),)))
        self.next_round()
        self.assertIn("keeps 2 quotas that", self.notes())

    def test_limits_of_one_user_are_copied_apart(self):
        """If this failed, removing one limit at the source would remove or keep the user's other limits."""
        self.node.submit(AlterQuotas((("user", "alice"),), (("request_percentage", 1.0),)))
        self.source.quotas = {"alice": {RATE: 5.0, "consumer_byte_rate": 5.0}}
        self.follow(access=True)
        for self.source.quotas["alice"] in {RATE: 5.0, "consumer_byte_rate": 6.0}, {RATE: 5.0}:
            self.next_round()
            self.assertEqual(
                list(self.state.access.quotas.rows.values()),
                [{"request_percentage": 1.0, **self.source.quotas["alice"]}],
            )


class GroupConfigTests(ManualMirrorCase):
    def test_copies_follow_the_source(self):
        """If this failed, a mirror would miss a change, or replace a config that an operator has set here."""
        self.node.submit(EditConfigs("group", "jobs", ((LIMIT, "set", "4"),)))
        self.source.group_configs = {"jobs": {LOCK: "20000", LIMIT: "3", "unknown": "1"}, "jobs2": {LIMIT: "3"}}
        self.follow(groups="jobs")
        self.assertEqual(self.state.group_configs, {"jobs": {LOCK: "20000", LIMIT: "4"}})
        self.assertRegex(self.notes(), r"unknown=1 of group jobs is not copied.*\n.*differ at the source: jobs")
        for self.source.group_configs in ({"jobs": {LOCK: "21000"}}, {}):
            self.next_round()
            self.assertEqual(
                self.state.group_configs["jobs"], {LIMIT: "4", **self.source.group_configs.get("jobs", {})}
            )
        self.node.submit(EditConfigs("group", "jobs", ((LOCK, "set", "21000"),)))
        self.next_round()
        self.assertEqual(self.state.group_configs["jobs"], {LOCK: "21000", LIMIT: "4"})

    def test_configs_that_cannot_be_read_stay(self):
        """If this failed, a refusal would remove the copies, or a promotion would not try again."""
        self.source.group_configs = {"jobs": {LIMIT: "3"}}
        self.follow(groups=".*")
        for method in ("group_configs", "with_configs"):
            self.source.failures = {method: NotAuthorised()}
            self.next_round()
            self.assertEqual(self.state.group_configs, {"jobs": {LIMIT: "3"}})
            self.assert_obstacles(r"are not copied.*\[configs\]")
        self.source.failures, self.source.share_defaults = {}, {f"group.{LIMIT}": "7"}
        self.assertTrue(self.promote())
        self.assertIn(f"which are not copied: group.{LIMIT}=7.", "\n".join(self.status()["report"]))
