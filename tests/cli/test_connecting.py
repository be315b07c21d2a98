"""The cluster and the credentials that a command uses, and the exit status of each kind of error."""

import errno
import os
from unittest import mock

from click import UsageError

from nebula.cli import cluster, context_files, main
from nebula.client import GroupReset, OpenTransaction, User
from nebula.errors.client import (
    AuthenticationFailed,
    AuthenticationRequired,
    ConnectionRefused,
    NotAuthorised,
    TimedOut,
    TLSExpected,
)
from nebula.model import DiskFull
from tests.cli.fake_cluster import ADDRESS, BASE_PORT, CHANGES, FakeClusterCase, in_turn, partition

TIER = "quick"

FIRST, NEXT = "0" * 32, "1" * 32


class ExitStatusTests(FakeClusterCase):
    def test_status_of_each_error(self):
        """If this failed, a script could not tell success, a refusal and an outage apart."""
        for error, status, phrase in (
            (NotAuthorised("a\x1b[2J"), 1, r"a\x1b[2J"),
            (DiskFull(), 1, DiskFull.code),
            (OSError(errno.ENOSPC, "no space"), 1, "standard output: no space"),
            (OSError(errno.EACCES, "denied", "a file"), 1, "a file: denied"),
            (UnicodeEncodeError("utf-8", "\udcff", 0, 1, ""), 2, "not valid UTF-8"),
            (ConnectionRefused(), 3, "ConnectionRefused"),
            (TimedOut(), 3, "TimedOut"),
            (KeyboardInterrupt(), 130, ""),
            (BrokenPipeError(), 0, ""),
            (BrokenPipeError(errno.EPIPE, "the reader has exited"), 0, ""),
        ):
            self.responses["users"] = error
            self.assertEqual(self.expect(status, "user list", phrase).out, "")
        self.responses["users"] = SystemExit(75)
        self.assertEqual(self.assertRaises(SystemExit, self.expect, 75, "user list").code, 75)
        self.expect(2, "user")

    def test_options_of_other_tools(self):
        """If this failed, a hint would name an option that the command does not have."""
        for command, phrase in (
            (f"-b {ADDRESS} doctor", "Put it after the command"),
            ("doctor --broker-list a", "Use -b"),
            ("consume --topic a", "positional argument"),
            ("consume a --offset 1", "Use -s"),
        ):
            self.expect(2, command, phrase)
        self.expect(2, "doctor --topic", without=["positional"])
        self.expect(2, "doctor --offset", without=["Use -s"])

    def test_help_runs_no_command(self):
        """If this failed, asking for help would delete a topic."""
        self.expect(0, "help topic delete orders --yes", "Usage: nebula topic delete")
        self.expect(0, "topic help", "Usage: nebula topic [")

    def test_the_process_exits_with_the_status(self):
        """If this failed, every failed command would exit with 0."""
        self.patch(main, "open_streams", lambda: None)
        self.patch(main, "run", lambda _command, _arguments: 10)
        self.assertEqual(self.assertRaises(SystemExit, main.main).code, 10)

    def test_a_change_without_a_response_is_no_success(self):
        """If this failed, a script would continue after a change that may not have been made."""
        self.topics["orders"] = [partition(number, (1,)) for number in range(2)]
        self.summary["lost"] = [{"name": "orders-0", "empty": True}]
        self.nodes[3]["drained"] = True
        self.levels["finalized"] -= 1
        self.responses |= dict.fromkeys(CHANGES, TimedOut())
        self.responses |= {"users": [User("a", [])], "group_offsets": {}, "schedules": []}
        self.responses["reset_group"] = lambda *_, dry_run: GroupReset() if dry_run else TimedOut()
        self.responses["open_transactions"] = [OpenTransaction("a", "Ongoing", 7, 0, 0, 0, {})]
        for command in (
            "acl add a read topic a", "acl remove a --yes", "user passwd a --generate", "user remove a --yes",
            "quota set --user a producer_byte_rate=1", "group alter a -c a=1", "group reset a -t orders --to 0 --yes",
            "group remove-member a b --yes", "txn abort a --yes", "schedule cancel orders a", "topic create orders",
            "topic alter orders -p 4 --yes", "topic alter orders -c segment.ms=1h", "topic trim orders-0 end --yes",
            "topic move orders n2", "topic recreate orders --yes", "topic resend orders --yes", "members drain n1",
            "members undrain n3", "members remove n3 --yes", "upgrade --yes",
        ):  # fmt: skip
            ran = self.expect(3, command, changes=None)
            self.assertEqual((ran.out, len(self.client.changes)), ("", 1), command)


class ConnectionTests(FakeClusterCase):
    def setUp(self):
        super().setUp()
        os.environ["XDG_CACHE_HOME"] = str(self.folder)
        self.responses["users"] = []
        self.password = self.file("password", "first\nnext\n")

    def test_invalid_addresses(self):
        """If this failed, an empty variable in a script would select another cluster."""
        for text in ("''", ",", ":1", "127.0.0.1:0", "127.0.0.1:65536", "127.0.0.1:x", "unknown"):
            self.expect(2, f"user list -b {text}")
        self.expect(0, "user list -b 127.0.0.1:1,127.0.0.1:65535")

    def test_a_remembered_node_must_be_of_the_same_cluster(self):
        """If this failed, a command would act on a cluster that has taken over an address."""
        self.address, self.responses["cluster_id"] = f"127.0.0.1:{BASE_PORT + 3}", "one"
        self.expect(0, "user list")
        self.stop_node(3)
        self.expect(0, "user list")
        self.responses["cluster_id"] = "another"
        self.expect(3, "user list")

    def test_remembered_clusters(self):
        """If this failed, an address would stay with its former cluster, or the newest cluster be forgotten."""
        self.patch(context_files, "MAX_KNOWN_CLUSTERS", 2)
        context_files.remember("a", [("x", 1), ("x", 2)])
        context_files.remember("b", [("x", 2)])
        self.assertEqual([context_files.cluster_at(("x", n)) for n in (1, 2)], [("a", [("x", 1)]), ("b", [("x", 2)])])
        context_files.remember("c", [("x", 3)])
        self.assertEqual([context_files.cluster_at(("x", n)) for n in (1, 3)], [None, ("c", [("x", 3)])])

    def saved_login(self):
        """The password file of a login during a rotation of the secret."""
        context_files.write(path := context_files.password_path("admin"), f"{FIRST}\n{NEXT}\n")
        return path

    def test_the_next_password_is_tried_only_after_a_refusal(self):
        """If this failed, an outage would swap the passwords of a login."""
        path = os.environ["NEBULA_PASSWORD_FILE"] = self.saved_login()
        for error, status, first in ((TimedOut(), 3, FIRST), (AuthenticationFailed(), 0, NEXT)):
            self.responses["cluster_id"] = in_turn(error, None)
            self.expect(status, "user list")
            self.assertEqual(context_files.passwords(path)[0], first)
        context_files.write(path, f"{FIRST}\n")
        self.assertFalse(context_files.switch_to_next_password(path))
        self.assertEqual(context_files.passwords(path), [FIRST, ""])

    def test_a_context_lends_its_credentials_only_to_its_own_cluster(self):
        """If this failed, a password would go to another cluster, or replace the user's own settings."""
        for address, error, variables, status in (
            (ADDRESS, AuthenticationRequired(), {}, 0),
            (ADDRESS, TLSExpected(), {}, 0),
            (ADDRESS, NotAuthorised(), {}, 1),
            (ADDRESS, AuthenticationRequired(), {"NEBULA_USER": "bob"}, 1),
            (ADDRESS, AuthenticationRequired(), {"NEBULA_CA": "system"}, 1),
            ("127.0.0.1:11599", AuthenticationRequired(), {}, 1),
        ):
            context_files.save(context_files.Context("prod", (address,), None, "alice", self.password))
            self.responses["cluster_id"] = in_turn(error, None)
            with mock.patch.dict(os.environ, variables):
                self.expect(status, "user list")
                self.assertEqual(os.environ.get("NEBULA_USER") == "alice", status == 0)

    def test_only_a_named_context_overrides_the_variables(self):
        """If this failed, a command would run as another user than was chosen."""
        self.expect(0, f"context add prod {ADDRESS} --user alice --password-file {self.password}")
        os.environ.update(NEBULA_USER="bob", NEBULA_CA="system")
        self.assertEqual(
            (cluster.default_brokers(), cluster.credentials()["user"]), ([("127.0.0.1", BASE_PORT)], "bob")
        )
        self.expect(0, "user list -b prod")
        self.assertEqual((cluster.credentials(), cluster.tls_context()), ({"user": "alice", "password": "first"}, None))

    def test_the_current_context_changes_only_on_request(self):
        """If this failed, adding or removing a context would redirect later commands."""
        for status, command, current in (
            (0, f"add a {ADDRESS}", "a"),
            (0, f"add b {ADDRESS}", "a"),
            (2, f"add chosen {ADDRESS}", "a"),
            (2, "use absent", "a"),
            (0, "use b", "b"),
            (0, "remove a", "b"),
            (2, "remove a", "b"),
            (0, "remove b", None),
        ):
            self.expect(status, f"context {command}")
            self.assertEqual(context_files.current_name(), current, command)

    def test_a_failed_write_keeps_the_password(self):
        """If this failed, a full disk would destroy the only copy of a password."""
        path = self.saved_login()
        with mock.patch.object(os, "open", side_effect=OSError(errno.ENOSPC, "no space")):
            self.assertEqual(
                self.assertRaises(OSError, context_files.switch_to_next_password, path).errno, errno.ENOSPC
            )
        self.assertTrue(context_files.switch_to_next_password(path))
        self.assertEqual(context_files.passwords(path), [NEXT, FIRST])

    def test_the_current_context_is_preferred_among_those_of_a_node(self):
        """If this failed, a command would run as another user than the chosen one, or send a password elsewhere."""
        for name in ("admin", "reader"):
            context_files.save(context_files.Context(name, ("x:10", "x:20")))
        context_files.choose("reader")
        found = [context_files.with_node(address) for address in (("x", 20), ("x", 2), ("y", 20))]
        self.assertEqual(found, ["reader", None, None])
        self.assertIsNone(context_files.load("../nebula/admin"))

    def test_a_broken_context_is_not_replaced_by_defaults(self):
        """If this failed, a command would go to another cluster, or run without the user's credentials."""
        context_files.choose("prod")
        for text in ("brokers =", "brokers = []", 'brokers = ["x:1", 2]', 'brokers = ["x"]'):
            self.file("nebula/prod.toml", text)
            self.assertRaises(UsageError, cluster.default_brokers)
        os.environ["NEBULA_USER"] = "alice"
        self.assertRaises(UsageError, cluster.credentials)
