"""No command prints the control characters of a name that a client has chosen."""

import io
import os
import re
import shlex
import ssl
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.trust.client_trust import client_authorities
from nebula.broker.security.trust.secret import admin_password, read_secrets
from nebula.cli.main import root
from nebula.cli.running import run
from nebula.client import Acl
from nebula.testing import Broker
from nebula.testing.directories import new_directory, remove_directory
from tests.cli.test_every_command import CASES
from tests.cli.test_manners import leaves

TIER = "full"

NAME = "a\x1b]0;b\x07\r\x9b\x7fc"
CONTROL = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f]")
COLOR = re.compile("\x1b\\[[0-9;]*m")
"""Commands color their own output, and `NAME` has no such sequence."""
NAMES_IN_CASES = re.compile(r"billing|alice|nobody|nothing|old|[gqux]\{n\}")
"""The words of `CASES` that name a group, user, member, transaction, mirror or schedule."""
FURTHER_LINES = (
    "group pause QUEUE",
    "group describe QUEUE",
    "group lag QUEUE",
    "group alter QUEUE",
    "group reset QUEUE -t orders --to 0",
    "group reset IDLE -t orders --to 0",
    "group reset IDLE -t orders --to 0 --yes",
    "group delete IDLE",
    "group remove-member NAME NAME",
    "explain QUEUE",
    "explain orders-0",
    "doctor -v",
    "group resume QUEUE",
    "txn abort NAME",
    "job list QUEUE",
    "job describe QUEUE orders-0@0",
    "job describe NAME orders-0@9",
    "topic consume orders -e -J",
    "topic consume orders -e -f '%h %s'",
    "sql 'select * from orders' -o csv",
    "topic resend letters",
    "topic resend letters --yes",
    "topic delete orders",
    "topic trim orders 0 end",
    "acl remove NAME",
    "user remove NAME",
    "sql 'select * from orders'",
    "group delete IDLE --yes",
)
"""Commands that print names only in these forms."""


class Terminal(io.TextIOWrapper):
    """To a pipe, `consume` and `sql` write records unchanged."""

    def isatty(self):
        return True


def printed(arguments):
    out, err = Terminal(io.BytesIO(), "utf-8", write_through=True), io.StringIO()
    with redirect_stdout(out), redirect_stderr(err), mock.patch("sys.stdin", io.TextIOWrapper(io.BytesIO())):
        run(root, arguments)
    return COLOR.sub("", out.buffer.getvalue().decode() + err.getvalue())


class ControlCharacterTests(SynchronousTestCase):
    def setUp(self):
        self.folder = Path(new_directory())
        self.addCleanup(remove_directory, str(self.folder))
        secret = self.folder / "secret"
        secret.touch(0o600)
        secret.write_bytes(b"0123456789abcdef" * 4)
        secrets = read_secrets(str(secret))
        (self.folder / "ca.pem").write_bytes(client_authorities(secrets))
        (self.folder / "password").write_text(admin_password(secrets[0]))
        (self.folder / "lines").write_text("a\n")
        broker = self.enterContext(Broker(secret_file=str(secret), offsets_partitions=1))
        environ = {"NEBULA_USER": "admin", "NEBULA_PASSWORD_FILE": f"{self.folder}/password"}
        environ |= {"NEBULA_CA": f"{self.folder}/ca.pem", "NEBULA_BROKERS": broker.bootstrap}
        environ |= {"XDG_CONFIG_HOME": os.devnull, "XDG_CACHE_HOME": os.devnull}
        self.enterContext(mock.patch.dict(os.environ, environ))
        trust = ssl.create_default_context(cafile=self.folder / "ca.pem")
        login = {"user": "admin", "password": admin_password(secrets[0]), "ssl_context": trust}
        self.use_name(broker.client(client_id=NAME, **login), broker.client(transactional_id=NAME, **login))

    def use_name(self, client, writer):
        """Give the name to everything that can have it."""
        client.create_topic("orders", 1)
        client.create_topic("letters", 1)
        client.publish("orders", "k", {NAME: 1}, headers={NAME: "v"})
        client.publish("orders", "k", "v", at=4000000000, schedule_id=NAME)
        client.publish("letters", "k", "v", headers={"dead.topic": NAME, "dead.group": NAME})
        facts = {"topic": "orders", "offset": "9", "group": NAME, "error": NAME, "traceback": NAME}
        client.create_topic("orders-dead", 1)
        client.publish("orders-dead", NAME, NAME, headers={f"dead.{name}": fact for name, fact in facts.items()})
        client.add_acls([Acl(f"User:{NAME}", "read", "group", NAME), Acl(f"User:{NAME}", "read", "topic", "orders")])
        client.alter_quota({"user": NAME, "client-id": NAME}, {"producer_byte_rate": 1e6})
        with client.consume("orders", group=f"{NAME}IDLE", timeout=60) as idle:
            next(idle)
            idle.commit()
        for group, protocol in ((NAME, "consumer"), (f"{NAME}QUEUE", "share")):
            next(
                self.enterContext(
                    client.consume("orders", group=group, protocol=protocol, timeout=60, commit_on_close=False)
                )
            )
        self.open_transaction = writer.transaction()
        self.open_transaction.__enter__()
        writer.publish("orders", "k", "v")

    def commands(self):
        """The arguments of each command, with its own names and with `NAME`. Those that only read come first."""
        cases = [case for case in CASES if not case.line.startswith("backup ")]
        reading = [case.line for case in cases if case.audited is None and "--yes" not in case.line]
        for line in dict.fromkeys([*reading, *FURTHER_LINES, *(case.line for case in cases)]):
            for form in dict.fromkeys([line, NAMES_IN_CASES.sub("NAME", line)]):
                words = shlex.split(form.format(n=1, d=self.folder))
                yield [{"NAME": NAME, "IDLE": f"{NAME}IDLE", "QUEUE": f"{NAME}QUEUE"}.get(each, each) for each in words]

    def test_every_command(self):
        """If this failed, a client could send escape sequences and false lines to an operator's terminal."""
        commands, faults, escaped = leaves(root), [], 0
        for words in self.commands():
            command = commands.get(" ".join(words[:2])) or commands[words[0]]
            has_json = "-o" not in words and any("json" in getattr(each.type, "choices", ()) for each in command.params)
            for options in ([], ["-o", "json"])[: 1 + has_json]:
                text = printed([*words, *options])
                faults += [ascii((words, options, line)) for line in text.split("\n") if CONTROL.search(line)][:1]
                escaped += "a\\x1b]0;b" in text
        self.assertEqual(faults, [], "\n".join(faults))
        self.assertGreater(escaped, 20)
