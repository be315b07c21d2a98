"""The changes and verdicts of `nebula acl`, `user`, `quota` and `token`."""

from unittest import mock

from nebula.broker.security.trust.token import JoinToken
from nebula.cli.commands import tokens, users
from nebula.client import Acl, AclFilter, Quota, User
from nebula.errors.client import NotAuthorised, TimedOut
from nebula.records.schedules import schedule_topic
from nebula.text_files import is_public
from tests.cli.fake_cluster import FakeClusterCase, configs, in_turn, schedules

TIER = "quick"

READ = Acl("User:alice", "read", "topic", "orders")


class AclTests(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.acls, self.filters = [READ], []
        self.responses["acls"] = self.responses["remove_acls"] = lambda each: self.filters.append(each) or self.acls

    def test_add_creates_exactly_the_named_acls(self):
        """If this failed, a user would get other permissions than were granted."""
        for arguments, acls in (
            ("alice read,Write topic orders", [READ, READ._replace(operation="write")]),
            ("user:alice read topic orders --deny", [READ._replace(allow=False)]),
            ("alice read topic orders --prefix", [READ._replace(prefix=True)]),
            ("alice read topic orders --host 127.0.0.9", [READ._replace(host="127.0.0.9")]),
            ("alice read topic '*' --deny", [READ._replace(name="*", allow=False)]),
            ("alice read group a/b --deny", [READ._replace(kind="group", name="a/b", allow=False)]),
            ("Group:ops alter cluster", [Acl("Group:ops", "alter", "cluster")]),
        ):
            self.expect(0, f"acl add {arguments}", changes=[("add_acls", acls)])
            self.expect(0, "acl add --file -", stdin=arguments, changes=[("add_acls", acls)])

    def test_add_refuses_ambiguous_arguments(self):
        """If this failed, an ACL would be stored that allows too much, or denies nothing."""
        for arguments in (
            "alice read", "alice read topic", "alice any topic a", "alice read any a", "alice read topic 'a*' --deny",
            "alice read topic é", "--file - alice", "--file - --deny", "--file - --prefix", "--file - --host ::1",
        ):  # fmt: skip
            self.expect(2, f"acl add {arguments}")
        self.expect(1, "acl add --file -", "line 2", stdin="alice read topic a\nbob")

    def test_remove_needs_yes_and_matches_only_its_arguments(self):
        """If this failed, a dry run would remove ACLs, or a removal would take others than it has listed."""
        named = AclFilter("User:alice", "read", "topic", "orders")
        exact = named._replace(pattern="literal", allow=True, host="*")
        for arguments, filters in (
            ("", [AclFilter("User:alice")]),
            ("read,write", [AclFilter("User:alice", "read"), AclFilter("User:alice", "write")]),
            ("read topic", [named._replace(name=None)]),
            ("read cluster", [named._replace(kind="cluster", name="kafka-cluster")]),
            ("read topic orders", [named]),
            ("read topic orders --exact", [exact]),
            ("read topic orders --exact --deny", [exact._replace(allow=False)]),
            ("read topic orders --exact --prefix --host ::1", [exact._replace(pattern="prefix", host="::1")]),
        ):
            self.filters.clear()
            self.expect(0, f"acl remove alice {arguments}", "nothing was changed")
            self.assertEqual(self.filters, filters)
            changes = [("remove_acls", each) for each in filters]
            self.expect(0, f"acl remove alice {arguments} --yes", f"removed {len(filters)} ACL", changes=changes)

    def test_remove_refuses_options_that_it_would_ignore(self):
        """If this failed, removing one deny ACL would remove all ACLs of a user."""
        for arguments in ("--deny", "--prefix", "--host ::1", "read --exact", "read topic --exact"):
            self.expect(2, f"acl remove alice {arguments} --yes")

    def test_list(self):
        """If this failed, a deny or prefix ACL would look like another one."""
        self.acls.append(READ._replace(allow=False, prefix=True))
        self.assertEqual(self.columns(0, "acl list alice", "may", "name"), [("yes", "orders"), ("no", "orders...")])
        self.expect(0, "acl list")
        self.assertEqual(self.filters, [AclFilter("User:alice"), AclFilter()])

    def test_check_exits_by_the_verdict(self):
        """If this failed, the command would contradict the cluster's authorization."""
        self.responses["node_configs"] = configs({"super.users": "User:admin; User:root"})
        for acls, arguments, status in (
            ([READ], "alice read topic orders", 0),
            ([READ], f"alice read topic {schedule_topic('orders')}", 0),
            ([READ], "alice write topic orders", 10),
            ([READ], "bob read topic orders", 10),
            ([READ, READ._replace(allow=False)], "alice read topic orders", 10),
            ([READ._replace(name="ord")], "alice read topic orders", 10),
            ([READ._replace(name="ord", prefix=True)], "alice read topic orders", 0),
            ([READ._replace(host="::1")], "alice read topic orders", 10),
            ([READ._replace(host="::1")], "alice read topic orders --host ::1", 0),
            ([], "root read topic orders", 0),
        ):
            self.acls = acls
            self.expect(status, f"acl check {arguments}", "no: " if status else "yes: ")
        self.assertEqual(set(self.filters), {AclFilter(kind="topic", name="orders", pattern="match")})

    def test_only_the_type_user_is_normalized(self):
        """If this failed, an ACL would apply to another principal than the named one."""
        for name, principal in (("USER:a", "User:a"), ("users", "User:users"), ("Superuser:a", "Superuser:a")):
            changes = [("add_acls", [READ._replace(principal=principal)])]
            self.expect(0, f"acl add {name} read topic orders", changes=changes)
        self.expect(2, "acl add alice read,any topic orders")
        self.expect(2, "acl add alice read topic orders --deny --host '::1\u200b'")
        self.expect(2, "acl remove alice read,any --yes")

    def test_check_matches_whole_names_and_the_resource_type(self):
        """If this failed, `acl check` would call a user authorized whom the cluster refuses."""
        self.responses["node_configs"] = configs({"super.users": "User:admin"})
        for arguments in ("adm read topic orders", "admin2 read topic orders", "alice read group orders"):
            self.expect(10, f"acl check {arguments}")
        self.acls = [READ._replace(kind="group")]
        self.expect(0, "acl check alice read group orders")
        self.expect(10, f"acl check alice read group {schedule_topic('orders')}")


class UserTests(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.responses |= {"users": [User("admin", []), User("alice", [])], "remove_user": True}
        self.password = "--password-file " + self.file("password", "sesame\nsecond line")

    def test_add_and_passwd_are_not_interchangeable(self):
        """If this failed, adding a user twice would replace a password, or a mistyped name would create a user."""
        for verb, accepted, refused in (("add", "bob", "alice"), ("passwd", "alice", "bob")):
            changes = [("set_password", accepted, "sesame")]
            self.expect(0, f"user {verb} {accepted} {self.password}", without=["sesame"], changes=changes)
            self.expect(1, f"user {verb} {refused} {self.password}")

    def test_passwd_names_its_effect_on_clients(self):
        """If this failed, the outage of running clients would be a surprise."""
        self.assertIn("Restart them", self.expect(0, f"user passwd alice {self.password}", changes=None).err)

    def test_a_generated_password_is_printed_privately(self):
        """If this failed, the printed password would not work, or be readable by other users."""
        restricted = []
        self.patch(users, "keep_private", restricted.append)
        password = self.expect(0, "user add bob --generate", changes=None).out.strip()
        self.assertEqual(self.client.changes, [("set_password", "bob", password)])
        self.assertEqual((len(password), len(restricted)), (32, 1))

    def test_add_if_not_exists(self):
        """If this failed, a second run would fail, replace a password, or pass with an emptied password file."""
        self.expect(0, f"user add bob --if-not-exists {self.password}", changes=[("set_password", "bob", "sesame")])
        self.expect(0, f"user add alice --if-not-exists {self.password}", "keeps its password")
        self.assertEqual(self.expect(0, "user add alice --if-not-exists --generate").out, "")
        with open(self.folder / "emptied", "w") as output, mock.patch("sys.stdout", output):
            self.assertTrue(users._is_output_an_empty_file())
        self.patch(users, "_is_output_an_empty_file", lambda: True)
        self.expect(1, "user add alice --if-not-exists --generate", "--generate-file")

    def test_a_generated_file_is_never_overwritten(self):
        """If this failed, a second or an interrupted run would lose the password that the user has."""
        path = self.folder / "bob"
        self.responses["set_password"] = TimedOut()
        self.expect(3, f"user add bob --generate-file {path}", changes=None)
        password = path.read_text().strip()
        self.responses["set_password"] = None
        changes = [("set_password", "bob", password)]
        self.expect(0, f"user add bob --generate-file {path}", without=[password], changes=changes)
        self.expect(0, f"user add alice --generate-file {path} --if-not-exists")
        self.assertEqual((path.read_text().strip(), len(password), is_public(str(path))), (password, 32, False))
        self.expect(2, f"user add bob --generate-file {path} --generate")

    def test_unclear_passwords(self):
        """If this failed, a user would get an empty or unintended password."""
        self.expect(2, f"user add bob --generate {self.password}")
        self.expect(2, "user add bob", "no terminal")
        self.expect(1, "user add bob --password-file " + self.file("empty", "\nsesame"), "is empty")

    def test_remove_needs_yes(self):
        """If this failed, a dry run would lock a user out, or a user would keep access after the removal."""
        removal = [("remove_user", "alice")]
        self.expect(0, "user remove alice", "would remove alice", without=["scheduled"])
        self.expect(1, "user remove bob")
        self.topics[schedule_topic("mails")], self.responses["schedules"] = [], [schedules("mails", pending=1)]
        self.expect(0, "user remove alice --yes", "removed alice", "pending in: mails", changes=removal)
        self.responses["remove_user"] = False
        self.expect(1, "user remove alice --yes", changes=removal)

    def test_similar_names_are_other_users(self):
        """If this failed, a mistyped name would create a user, or be reported as removed."""
        for name in ("ali", "alice2", "Alice"):
            self.expect(1, f"user passwd {name} {self.password}")
            self.expect(1, f"user remove {name} --yes")


class QuotaTests(FakeClusterCase):
    def test_set(self):
        """If this failed, other clients would be throttled than those that were named."""
        for options, entity in (
            ("--user '*' --client a", {"user": None, "client-id": "a"}),
            ("--ip ::1", {"ip": "::1"}),
        ):
            change = ("alter_quota", entity, {"producer_byte_rate": 5})
            self.expect(0, f"quota set {options} producer_byte_rate=5", changes=[change])
        for arguments in ("producer_byte_rate=5", "--user a =5", "--user a rate", "--user a producer_byte_rate=x"):
            self.expect(2, f"quota set {arguments}")

    def test_remove(self):
        """If this failed, more quotas would be removed than were named."""
        alice = {"user": "alice"}
        self.responses["quotas"] = [Quota({"user": None}, {"c": 3}), Quota(alice, {"a": 1, "b": 2})]
        self.assertEqual(self.columns(0, "quota list", "user", "ip")[:2], [("*", None), ("alice", None)])
        self.expect(0, "quota remove --user alice a", changes=[("alter_quota", alice, {"a": None})])
        self.expect(0, "quota remove --user alice", changes=[("alter_quota", alice, {"a": None, "b": None})])
        self.expect(2, "quota remove --user alice a c")
        self.expect(2, "quota remove --user bob")

    def test_an_entity_must_match_in_full(self):
        """If this failed, a quota that stays in force would be reported as removed."""
        self.responses["quotas"] = [
            Quota({"user": "alice", "client-id": ""}, {"a": 1}),
            Quota({"user": "bob"}, {"a": 1}),
        ]
        for options in ("--user alice", "--user bob --client a", "--user bob --client ''"):
            self.expect(2, f"quota remove {options}")


class TokenTests(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.security = {node: {"authority": "A" * 44, "port": 11560 + node, "tokens": []} for node in self.nodes}
        self.reports["security"] = self.security.get

    def test_the_cluster_gets_only_the_digest(self):
        """If this failed, a token would not work, or its secret would be disclosed."""
        restricted = []
        self.patch(tokens, "keep_private", restricted.append)
        token = JoinToken.parse(self.expect(0, "token create", "--peers n1:127.0.0.1:11561,n2", changes=None).out)
        self.assertEqual(self.client.changes, [("order", 1, f"invite/{token.id}", f"{token.digest} 1")])
        self.assertEqual(len(restricted), 1)

    def test_the_cluster_must_accept_the_token(self):
        """If this failed, a token would be printed that no node knows."""
        self.responses["order"] = in_turn(NotAuthorised())
        self.assertEqual(self.expect(1, "token create", changes=None).out, "")

    def test_the_number_of_nodes(self):
        """If this failed, the command would promise a limit that the cluster lacks, or advise a visible token."""
        ran = self.expect(0, "token create --nodes 3", "admits 3 nodes", "--join FILE", changes=None)
        token = JoinToken.parse(ran.out)
        self.assertEqual(self.client.changes[-1], ("order", 1, f"invite/{token.id}", f"{token.digest} 3"))

    def test_the_nodes_must_share_one_secret(self):
        """If this failed, a token would name an authority that some nodes do not have."""
        self.security[3]["authority"] = "B" * 44
        self.expect(1, "token create", "different secrets")
        self.reports["security"] = {"authority": None}
        self.expect(1, "token create", "not secured")
        self.reports["security"] = None
        self.expect(1, "token list", "not Nebula")

    def test_revoke_reaches_a_node_with_the_token(self):
        """If this failed, a revoked token would still admit a node."""
        token = JoinToken.make("A" * 44)
        self.security[1]["tokens"] = self.security[3]["tokens"] = [{"id": token.id, "left_s": 61}]
        self.assertEqual(self.columns(0, "token list", "token", "minutes_left"), [(token.id, 2)])
        for text in (token, token.id):
            self.expect(0, f"token revoke {text}", changes=[("order", 1, f"revoke/{token.id}")])
        self.expect(1, "token revoke unknown")
        self.responses["order"] = in_turn(TimedOut())
        self.expect(3, f"token revoke {token}", without=["revoked"], changes=None)

    def test_one_node_without_a_secret(self):
        """If this failed, a token would be issued for a cluster that is only partly secured."""
        self.security[2]["authority"] = None
        self.expect(1, "token create", "different secrets")

    def test_revoke_matches_a_whole_id_among_several(self):
        """If this failed, a token that stays valid would be reported as revoked."""
        self.security[1]["tokens"] = [{"id": "abc"}]
        self.security[2]["tokens"] = [{"id": "abc"}, {"id": "ab"}, {"id": "x"}]
        self.expect(1, "token revoke a")
        self.stop_node(3)
        self.expect(0, "token revoke ab", "left out: the tokens of node 3", changes=[("order", 2, "revoke/ab")])
