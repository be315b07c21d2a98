"""No declared operation shows a topic, or its configs, to a user from whom ACLs hide it."""

import json
import re
from datetime import timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import quote

from twisted.trial.unittest import SynchronousTestCase

from generators.admin_operations import operations_by_name
from nebula.client import Acl, GiveUp
from nebula.client.core.administration.operations import is_hiding
from nebula.errors import ClientError
from nebula.operations.core_calls import run_with_core
from nebula.testing.processes import eventually
from tests.broker.admin.test_workflows_api import ConsoleBroker

TIER = "gate"
ALSO_TESTS = ("client",)

PASSWORD = "a long password"
HIDDEN, CONFIG = "salaries", "987654321"
"""A topic, and the value of its `retention.ms`."""
GROUPS = "billing", "mailer"
"""A consumer group and a queue. Both read the hidden topic, and `orders`."""
ARGUMENTS = [
    *("topics", "groups", "0", "orders/10", 'orders/["billing"]', "orders", *GROUPS),
    *(f"{group}?current=1&state={state}" for group in GROUPS for state in ("ready", "retrying", "dead")),
    *(verb + json.dumps({"group": group, "all": True}) for group in GROUPS for verb in ("", "retry/", "discard/")),
]
"""Arguments that name only what the users may see."""
HIDDEN_ARGUMENTS = [HIDDEN, f"{HIDDEN}/10", f"{HIDDEN}/", f"{HIDDEN}/[]"]
LISTS_ACLS = {"rights"}
"""Like DescribeAcls, it shows the ACL that denies the topic."""


def fail(job):
    raise (OSError if job.offset else GiveUp)("failed")


class HiddenNameTests(SynchronousTestCase):
    """The user `missing` has no ACL for the topic, and `denied` has one that denies it. Both may do all else."""

    maxDiff = None

    def setUp(self):
        password = Path(self.mktemp()).absolute()
        password.write_text(PASSWORD)
        password.chmod(0o600)
        self.broker = self.enterContext(ConsoleBroker(1, auth="on", admin_password_file=str(password)))
        self.admin = admin = self.client("admin")
        for user in "missing", "denied":
            admin.set_password(user, PASSWORD)
            admin.add_acls([Acl(f"User:{user}", "all", kind, "*") for kind in ("group", "transactional-id")])
            admin.add_acls([Acl(f"User:{user}", "all", "cluster", "kafka-cluster")])
        admin.add_acls([Acl("User:missing", "all", "topic", "orders"), Acl("User:denied", "all", "topic", "*")])
        admin.add_acls([Acl("User:denied", "all", "topic", HIDDEN, prefix=True, allow=False)])
        for topic, configs in ("orders", {}), (HIDDEN, {"retention.ms": CONFIG}):
            admin.create_topic(topic, 1, configs=configs)
            admin.publish_many(topic, [(None, "a"), (None, "b")])
            admin.publish(topic, None, "later", at=timedelta(days=1))
            admin.reset_group("billing", topic, 1)

    def client(self, user):
        return self.broker.client(user=user, password=PASSWORD)

    def add_activity(self):
        seen = []
        stop = SimpleNamespace(is_set=lambda: len(seen) >= 4)
        self.admin.run_jobs(
            lambda job: seen.append(job) or fail(job), ["orders", HIDDEN], group="mailer", pause=3000, stop=stop
        )
        producer = self.broker.client(user="admin", password=PASSWORD, transactional_id="t", transaction_timeout=850)
        producer.transaction().__enter__()
        producer.publish(HIDDEN, None, "open")
        next(self.admin.consume(["orders", HIDDEN], group="billing", auto_commit=False))
        eventually("the groups", lambda: len(self.admin.report(f"topics/{HIDDEN}")["groups"]) == len(GROUPS))

    def responses(self, user, arguments):
        """Yield the name of each declared operation with its responses and refusals. Actions are previewed."""
        client, self.broker.credentials = self.client(user), f"{user}:{PASSWORD}"
        for name in (operations_by_name("report") | operations_by_name("page")).keys() - LISTS_ACLS - {""}:
            for path in [name + each for each in arguments] if name.endswith("/") else [name]:
                try:
                    yield name, json.dumps(client.report(path, timeout=2))
                except ClientError as error:
                    yield name, str(error)
                if name in operations_by_name("page") and name != "events":
                    yield name, json.dumps(self.broker.request(f"/api/{quote(path, '/?&=')}"))
        topic = HIDDEN if HIDDEN in arguments else "orders"
        values = {"topic": topic, "to": "earliest", "all": True, "configs": {}, "transaction": "t", "node": "n1"}
        for name, action in operations_by_name("action").items():
            for group in GROUPS:
                body = {key: value for key, value in (values | {"group": group}).items() if key in action.parameters}
                yield name, json.dumps(self.broker.act(name, preview=True, **body))

    def revealing(self, user, secret, arguments):
        """The names of the operations that show the secret, each with the text around it."""
        found = (
            (name, re.findall(f".{{,60}}{secret}.{{,20}}", text)) for name, text in self.responses(user, arguments)
        )
        return {(name, text) for name, texts in found for text in texts}

    def test_all_operations(self):
        """If this failed, a report, a page or a preview would show what Kafka's APIs refuse."""
        self.add_activity()
        self.assertLessEqual({"topics", "raft", "groups/"}, dict(self.revealing("admin", HIDDEN, ARGUMENTS)).keys())
        self.assertIn("topics/", dict(self.revealing("admin", CONFIG, HIDDEN_ARGUMENTS)))
        for user in "missing", "denied":
            self.assertEqual(self.revealing(user, HIDDEN, ARGUMENTS), set(), user)
            self.assertEqual(self.revealing(user, CONFIG, ARGUMENTS + HIDDEN_ARGUMENTS), set(), user)

    def test_orders_need_their_permission(self):
        """If this failed, the permission to change configs would be enough for an order."""
        self.admin.set_password("eve", PASSWORD)
        self.admin.add_acls([Acl("User:eve", "alter-configs", "cluster", "kafka-cluster")])
        eve, node = self.client("eve"), self.admin.nodes()[0].id
        for name in operations_by_name("order"):
            refusal = self.assertRaises(ClientError, eve.order, node, name + "mailer" * name.endswith("/"), "{}")
            self.assertIn("nebula acl add eve alter", str(refusal), name)

    def test_a_node_says_what_it_hides(self):
        """If this failed, a backup or a resend would take a user's view for the whole cluster."""
        self.admin.set_password("eve", PASSWORD)
        self.admin.add_acls([Acl("User:eve", "describe", kind, "*") for kind in ("topic", "group")])
        self.admin.add_acls([Acl("User:eve", "describe", "group", "billing", allow=False)])
        for user, hidden in ("admin", []), ("missing", ["topics"]), ("denied", ["topics"]), ("eve", ["groups"]):
            ask = partial(run_with_core, self.client(user))
            kinds = "topics", "groups"
            found = [kind for kind in kinds if ask(lambda core, until, kind=kind: is_hiding(core.cluster, kind, until))]
            self.assertEqual(found, hidden, user)
