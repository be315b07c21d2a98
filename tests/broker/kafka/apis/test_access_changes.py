"""The APIs that change users, delegation tokens, ACLs and quotas."""

from types import SimpleNamespace

from twisted.internet.defer import fail

from nebula.broker.control.calls import ControllerUnreachable
from nebula.broker.control.controller import OLDER_NODES
from nebula.broker.kafka.apis import acls
from nebula.broker.security.clients.exchange import CredentialsRejected
from nebula.broker.security.trust.secret import Secret
from nebula.cluster.access.acls import Operation, Pattern, Resource
from nebula.wire import errors
from nebula.wire.scram import ITERATIONS, MAX_ITERATIONS
from tests.broker.kafka.api_case import ADMIN, ALICE, BOB, ApiTestCase, values
from tests.broker.kafka.apis.test_config_changes import resource
from tests.broker.security.clients.test_tokens import SECRET

TIER = "quick"

SHA_256, SHA_512 = 1, 2
DAY_MS = 86_400_000
CREDENTIAL = {"name": "u", "mechanism": SHA_256, "iterations": ITERATIONS, "salt": b"s", "salted_password": b"p"}
ACL = {
    "resource_type": Resource.TOPIC,
    "resource_name": "t",
    "principal": ALICE,
    "host": "*",
    "operation": Operation.READ,
    "permission_type": acls.ALLOW,
}
ALL_ACLS = {
    "resource_type_filter": Resource.ANY,
    "pattern_type_filter": Pattern.ANY,
    "operation": Operation.ANY,
    "permission_type": 1,
}


def quota(remove=False):
    ops = [{"key": "producer_byte_rate", "value": 5.0, "remove": remove}]
    return {"entity": [{"entity_type": "user", "entity_name": "u"}], "ops": ops}


class AccessChangeTests(ApiTestCase):
    auth = "on"

    def alter(self, *upsertions, deletions=()):
        return self.ask("AlterUserScramCredentials", upsertions=upsertions, deletions=deletions)

    def credentials(self):
        return values(self.ask("DescribeUserScramCredentials"), "user", "mechanism", "iterations")

    def test_only_the_named_credential_is_deleted(self):
        """If this failed, a deleted password would stay valid, or another one would be lost."""
        self.assert_ok(self.alter(CREDENTIAL, {**CREDENTIAL, "mechanism": SHA_512, "iterations": MAX_ITERATIONS}))
        self.assert_ok(self.alter(deletions=[CREDENTIAL]))
        self.assertEqual(self.credentials(), ["u", SHA_512, MAX_ITERATIONS])
        self.assert_errors(self.alter(deletions=[CREDENTIAL]), errors.RESOURCE_NOT_FOUND)
        response = self.ask("DescribeUserScramCredentials", users=[{"name": name} for name in "uuv"])
        self.assert_errors(response, errors.DUPLICATE_RESOURCE, errors.RESOURCE_NOT_FOUND)

    def test_weak_or_ambiguous_credentials(self):
        """If this failed, a weak credential would be stored, or half of a refused change."""
        for field, invalid in (
            ("iterations", (ITERATIONS - 1, MAX_ITERATIONS + 1)),
            ("name", ("", "x" * 256, "a\n", "\N{LATIN SMALL LIGATURE FI}sh")),
            ("salt", (b"",)),
            ("salted_password", (b"",)),
        ):
            for value in invalid:
                self.assert_errors(self.alter({**CREDENTIAL, field: value}), errors.UNACCEPTABLE_CREDENTIAL)
        self.assert_errors(self.alter(CREDENTIAL, {**CREDENTIAL, "mechanism": 9}), errors.UNSUPPORTED_SASL_MECHANISM)
        self.assert_errors(self.alter(CREDENTIAL, CREDENTIAL), errors.DUPLICATE_RESOURCE)
        self.assertEqual(self.credentials(), [])

    def test_every_field_of_a_filter_limits_the_deletion(self):
        """If this failed, DeleteAcls would remove more ACLs than its filter matches."""
        self.assert_ok(self.ask("CreateAcls", creations=[ACL]))
        for field, value in (
            ("resource_type_filter", Resource.GROUP),
            ("resource_name_filter", "u"),
            ("resource_name_filter", ""),
            ("pattern_type_filter", Pattern.PREFIXED),
            ("principal_filter", BOB),
            ("host_filter", "127.0.0.1"),
            ("operation", Operation.WRITE),
            ("permission_type", acls.DENY),
        ):
            self.assertEqual(
                values(self.assert_ok(self.ask("DeleteAcls", filters=[{**ALL_ACLS, field: value}])), "principal"),
                [],
                field,
            )
        self.assertEqual(values(self.ask("DeleteAcls", filters=[ALL_ACLS]), "principal"), [ALICE])

    def test_acls_per_request_are_limited(self):
        """If this failed, one request could become a controller command of any size."""
        self.patch(acls, "MAX_ACLS_PER_REQUEST", 1)
        self.assert_errors(self.ask("CreateAcls", creations=[ACL] * 2), errors.POLICY_VIOLATION)
        self.assert_errors(self.ask("DeleteAcls", filters=[ALL_ACLS] * 2), *[errors.POLICY_VIOLATION] * 2)
        self.assert_ok(self.ask("DeleteAcls", filters=[ALL_ACLS]))

    def test_quotas_are_set_and_removed(self):
        """If this failed, a dry run would throttle a user, or a removed quota would stay."""
        for entry, dry_run, expected in ((quota(), True, []), (quota(), False, [5.0]), (quota(remove=True), False, [])):
            self.assert_ok(self.ask("AlterClientQuotas", entries=[entry], validate_only=dry_run))
            self.assertEqual(values(self.ask("DescribeClientQuotas"), "value"), expected)

    def test_a_change_without_the_controller_is_no_success(self):
        """If this failed, a change that the controller has refused or never got would be reported as done."""
        for respond, code in (
            (lambda: fail(ControllerUnreachable("down")), errors.REQUEST_TIMED_OUT),
            (lambda: OLDER_NODES, errors.INVALID_REQUEST),
        ):
            self.controller_responds(respond)
            self.assert_errors(self.alter(CREDENTIAL), code)
            self.assert_errors(self.ask("CreateAcls", creations=[ACL]), code)
            self.assert_errors(self.ask("DeleteAcls", filters=[ALL_ACLS]), code)
            self.assert_errors(self.ask("AlterClientQuotas", entries=[quota()]), code)
            self.assert_errors(self.ask("AlterConfigs", resources=[resource({})]), code)

    def test_an_acl_is_stored_and_listed_as_it_was_given(self):
        """If this failed, a DENY would allow, or an ACL would cover other hosts or names than it was meant for."""
        denial = {**ACL, "permission_type": acls.DENY, "host": "127.0.0.2", "resource_pattern_type": Pattern.PREFIXED}
        invalid = [{**ACL, "operation": Operation.ANY}, {**ACL, "resource_pattern_type": Pattern.ANY}]
        self.assert_errors(self.ask("CreateAcls", creations=[ACL, *invalid, denial]), *[errors.INVALID_REQUEST] * 2)
        stored = {(rule.allow, rule.host, rule.pattern) for rule in self.state.access.acls.rules}
        self.assertEqual(stored, {(True, "*", Pattern.LITERAL), (False, "127.0.0.2", Pattern.PREFIXED)})
        for acl_filter, permission in (({"host_filter": "*"}, acls.ALLOW), ({"permission_type": acls.DENY}, acls.DENY)):
            self.assertEqual(values(self.ask("DescribeAcls", **ALL_ACLS | acl_filter), "permission_type"), [permission])
            self.assertEqual(
                values(self.ask("DeleteAcls", filters=[ALL_ACLS | acl_filter]), "permission_type"), [permission]
            )

    def test_a_users_change_succeeds_only_for_all_mechanisms(self):
        """If this failed, an old password would stay valid after its replacement was reported."""
        for outcomes in ([{}, OLDER_NODES], [OLDER_NODES, {}]):
            self.controller_responds(outcomes.pop)
            self.assert_errors(self.alter(CREDENTIAL, {**CREDENTIAL, "mechanism": SHA_512}), errors.INVALID_REQUEST)


class DelegationTokenTests(ApiTestCase):
    auth = "on"

    def setUp(self):
        self.start()
        self.user, self.keys = BOB, self.node.broker.tokens
        self.keys.secrets = lambda: (SECRET,)
        self.node.client.login = SimpleNamespace(may_have_tokens=True)
        self.token = self.ask("CreateDelegationToken", max_lifetime_ms=99 * DAY_MS)

    def renew(self, period):
        return self.ask("RenewDelegationToken", hmac=self.token["hmac"], renew_period_ms=period)

    def expire(self, period):
        return self.ask("ExpireDelegationToken", hmac=self.token["hmac"], expiry_time_period_ms=period)

    def test_lifetimes_are_limited(self):
        """If this failed, a token could last longer than a day without renewal, or a week in all."""
        day, week = self.now_ms + DAY_MS, self.now_ms + 7 * DAY_MS
        self.assertEqual(values(self.token, "expiry_timestamp_ms", "max_timestamp_ms"), [day, week])
        self.assertEqual(self.renew(5)["expiry_timestamp_ms"], self.now_ms + 5)
        self.assertEqual(self.renew(3 * DAY_MS)["expiry_timestamp_ms"], day)
        self.assertEqual(self.expire(99 * DAY_MS)["expiry_timestamp_ms"], week)

    def test_a_token_ends_at_its_expiry_time(self):
        """If this failed, an expired token would authenticate, or could be renewed."""
        self.now_ms += DAY_MS - 1
        self.assertIsNotNone(self.keys.living(self.token["token_id"]))
        self.now_ms += 1
        self.assertRaises(CredentialsRejected, self.keys.proved, self.token["token_id"])
        self.assertEqual(self.ask("DescribeDelegationToken")["tokens"], [])
        self.assert_errors(self.renew(5), errors.DELEGATION_TOKEN_EXPIRED)
        self.assert_ok(self.expire(-1))
        self.assert_errors(self.expire(-1), errors.DELEGATION_TOKEN_NOT_FOUND)

    def test_tokens_of_other_users(self):
        """If this failed, an ACL for one token or user would reveal other tokens, or their passwords."""
        self.ask("CreateDelegationToken")
        self.allow(Operation.DESCRIBE_TOKENS, ALICE, Resource.USER)
        self.assertEqual(self.ask("DescribeDelegationToken")["tokens"], [])
        self.allow(Operation.DESCRIBE, self.token["token_id"], Resource.DELEGATION_TOKEN)
        self.assertEqual(values(self.ask("DescribeDelegationToken"), "token_id", "hmac"), [self.token["token_id"], b""])
        self.allow(Operation.DESCRIBE_TOKENS, BOB, Resource.USER)
        self.assertEqual(values(self.ask("DescribeDelegationToken"), "hmac"), [b"", b""])
        self.assertEqual(self.ask("DescribeDelegationToken", owners=[])["tokens"], [])
        self.assert_errors(self.expire(-1), errors.DELEGATION_TOKEN_OWNER_MISMATCH)
        for owner, code in ((ALICE, errors.DELEGATION_TOKEN_AUTHORIZATION_FAILED), (BOB, errors.NONE)):
            self.allow(Operation.CREATE_TOKENS, owner, Resource.USER)
            self.assert_errors(
                self.ask("CreateDelegationToken", owner_principal_type="User", owner_principal_name="bob"), code
            )

    def test_refused_token_changes(self):
        """If this failed, a token could renew itself, or a failed revocation would be reported as done."""
        self.controller_responds(lambda: OLDER_NODES)
        self.assert_errors(self.expire(-1), errors.INVALID_REQUEST)
        self.assert_errors(self.ask("CreateDelegationToken"), errors.INVALID_REQUEST)
        self.node.client.login.may_have_tokens = False
        self.assert_errors(self.renew(5), errors.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED)

    def test_acls_refer_to_the_owner_and_not_to_the_requester(self):
        """If this failed, the permission to see one user's tokens would show those of another."""
        self.user = ADMIN
        token = self.ask(
            "CreateDelegationToken", owner_principal_type="User", owner_principal_name="eve", max_lifetime_ms=5
        )
        self.assertEqual(token["expiry_timestamp_ms"], self.now_ms + 5)
        self.allow(Operation.CREATE_TOKENS, "User:eve", Resource.USER)
        owners = [{"principal_type": "User", "principal_name": name} for name in ("bob", "eve")]
        for user, expected in ((ADMIN, []), ("User:eve", [token["token_id"]])):
            self.allow(Operation.DESCRIBE_TOKENS, user, Resource.USER)
            self.assertEqual(values(self.ask("DescribeDelegationToken", owners=owners), "token_id"), expected)

    def test_a_token_of_a_retired_secret_cannot_be_renewed(self):
        """If this failed, tokens would outlast a rotation of the cluster secret, or new ones would use the old one."""
        newer = Secret(b"fedcba9876543210" * 2)
        self.keys.secrets = lambda: (newer, SECRET)
        token = self.ask("CreateDelegationToken")
        self.assert_ok(self.renew(5))
        self.keys.secrets = lambda: (newer,)
        self.assert_errors(self.renew(5), errors.DELEGATION_TOKEN_NOT_FOUND)
        self.assertIsNotNone(self.keys.living(token["token_id"]))
