"""Access control in the cluster's state."""

import json
from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.access.users import DropCredential, SetCredential
from nebula.cluster.commands import decode, describe_command, encode
from nebula.cluster.state import ClusterState
from nebula.model import DecodeError

TIER = "quick"

ALICE = SetCredential("alice", "SCRAM-SHA-256", 4096, "00ff", "aa", "bb")


class AccessTests(SynchronousTestCase):
    """Commands and snapshots."""

    def test_a_user_survives_a_snapshot(self) -> None:
        """If this fails, nobody can log in after a restart, or a password that was taken away works again."""
        state = ClusterState()
        self.assertEqual(state.apply(encode(ALICE)), {})
        again = ClusterState.decode(state.encode())
        self.assertEqual(again.access.users.credentials, {"alice": {"SCRAM-SHA-256": ALICE}})
        self.assertEqual(again.access.version, 1)
        self.assertEqual(again.apply(encode(DropCredential("alice", "SCRAM-SHA-256"))), {})
        self.assertEqual(again.access.users.credentials, {})
        self.assertEqual(again.apply(encode(DropCredential("alice", "SCRAM-SHA-256")))["kind"], "UnknownUser")

    def test_the_first_user(self) -> None:
        """If this failed, nodes that are started with two passwords of the first user would each set theirs, or a
        restart would set it back."""
        state = ClusterState()
        first = replace(ALICE, first=True)
        self.assertEqual(state.apply(encode(first)), {})
        self.assertEqual(state.apply(encode(replace(first, salt="11")))["kind"], "NotFirst")
        self.assertEqual(state.access.users.credentials, {"alice": {"SCRAM-SHA-256": first}})

    def test_keys_are_not_shown(self) -> None:
        """If this fails, a log line that names a command has what a password is checked with."""
        secret = replace(ALICE, salt="5a17", stored_key="5ec2e7", server_key="5ec2e7")
        self.assertNotIn("5ec2e7", repr(decode(encode(secret))))
        self.assertIn('"user": "alice"', describe_command(encode(secret)))
        self.assertNotIn("5ec2e7", describe_command(encode(secret)) + describe_command(encode(secret)[:-1]))
        spoiled = encode(secret).replace(b'"iterations":4096', b'"iterations":"x"')
        self.assertNotIn("5ec2e7", str(self.assertRaises(DecodeError, decode, spoiled)))

    def test_older_snapshots(self) -> None:
        """If this fails, a node does not start after an upgrade."""
        state = ClusterState("c")
        fields = json.loads(state.encode())
        del fields["access"]
        self.assertEqual(ClusterState.decode(json.dumps(fields).encode()).encode(), state.encode())
