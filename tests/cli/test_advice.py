"""Advice names the cluster that it is about, and deletes nothing when it is pasted."""

import ast
import os
import re

from nebula.cli import context_files
from nebula.cli.advice import verbatim
from nebula.errors.client import InvalidRequest, NotAuthorised
from nebula.errors.permissions import TO_ALLOW, denial_message
from tests.cli.fake_cluster import ADDRESS, FakeClusterCase, partition
from tests.cli.running import nebula
from tests.support import ROOT

TIER = "quick"

DELETING = (
    "topic (delete|trim|recreate|alter)|group (delete|reset(?!.*--queue))|job discard|members remove|txn abort"
    "|tier (purge|skip|grace)"
)
"""The one advice with `group reset --queue` creates a queue."""
NOT_ADVICE = ("examples.py", "group_resets.py", "node_actions.py")
"""The examples of --help, and the commands that equal what the user has confirmed in the console."""
WITHOUT_CLUSTER = ("context.py", "demo.py", "login.py")
"""The commands that have no -b, or whose advice is not about that cluster."""
JOINS = re.compile(r"""["']\n +f?["']|", ["]""")
"""The text between the parts of one command in source code."""


class AdviceTests(FakeClusterCase):
    def advised(self, text, *options):
        """What a command prints of a node's advice."""
        self.responses["describe_topics"] = self.responses["topics"] = InvalidRequest(f"<{text}>")
        err = nebula("topic", "list", *options).err
        return err[err.index("<") + 1 : err.index(">")]

    def add_contexts(self, *names):
        for name in names:
            context_files.save(context_files.Context(name, (ADDRESS,)))
        context_files.choose(names[0])

    def test_each_form_of_a_command(self):
        """If this failed, pasted advice would act on the current context, or would be refused."""
        self.add_contexts("prod", "standby")
        for text, expected in (
            ("Run `nebula topic delete orders`.", "Run `nebula topic delete orders -b standby`."),
            ("`nebula doctor`, `nebula members`", "`nebula doctor -b standby`, `nebula members -b standby`"),
            ("`nebula explain 'a`b'\"'\"'c'`", "`nebula explain 'a`b'\"'\"'c' -b standby`"),
            ("Run: nebula members remove n1.", "Run: nebula members remove -b standby n1."),
            ("nebula explain orders; nebula upgrade", "nebula explain -b standby orders; nebula upgrade -b standby"),
        ):
            self.assertEqual(self.advised(text, "-b", "standby"), expected)
        for text in (
            "`nebula errors NEB-1`, `nebula login FILE`, `nebula log rescue`, `nebula backup check kept`",
            "the nebula command; `nebula doctor -b other`; `twistd -n nebula --id n1`",
            "nebula topic delete: wrong. Try: nebula topic delete --help",
        ):
            self.assertEqual(self.advised(text, "-b", "standby"), text)

    def test_a_grant_is_for_an_administrator(self):
        """If this failed, the advised command would run as the user who was refused, and be refused too."""
        self.add_contexts("prod", "oncall")
        text = denial_message("oncall", "READ", "GROUP", "g")
        for advice in text, NotAuthorised().remedy:
            self.assertEqual(self.advised(advice, "-b", "oncall"), advice)
        self.assertIn(f"{TO_ALLOW} nebula acl add -b {ADDRESS} oncall", self.advised(text, "-b", ADDRESS))

    def test_a_users_text_stays_as_it_is(self):
        """If this failed, the text of a handler's exception would be changed."""

        def fail(*_args, **_more):
            raise InvalidRequest(f"{verbatim('try `nebula topic list`')}; `nebula doctor`")

        self.responses["describe_topics"] = self.responses["topics"] = fail
        self.assertIn("try `nebula topic list`; `nebula doctor -b ", nebula("topic", "list", "-b", ADDRESS).err)

    def test_the_cluster_is_named_if_there_is_another(self):
        """If this failed, advice would depend on a variable that was set once, or on a later `context use`."""
        advice, os.environ["NEBULA_BROKERS"] = "`nebula doctor`", ADDRESS
        self.assertEqual(self.advised(advice), advice)
        self.assertEqual(self.advised(advice, "-b", ADDRESS), f"`nebula doctor -b {ADDRESS}`")
        self.add_contexts("prod")
        self.assertEqual(self.advised(advice), f"`nebula doctor -b {ADDRESS}`")
        del os.environ["NEBULA_BROKERS"]
        self.assertEqual(self.advised(advice), advice)
        self.add_contexts("prod", "standby")
        self.assertEqual(self.advised(advice), "`nebula doctor -b prod`")

    def test_advice_on_standard_output(self):
        """If this failed, the advice of `doctor` or `explain` would act on the current context."""
        self.add_contexts("prod", "standby")
        self.summary |= {"partitions": {"total": 1, "leaderless": 0, "behind": 0}}
        self.summary |= {"verdict": {"status": "warn", "text": "Stopped.", "todo": "Run `nebula topic delete t`."}}
        self.reports["ready"] = {"missing": []}
        for options in ("", "-o json"):
            self.expect(10, f"doctor -b standby {options}", "`nebula topic delete t -b standby`")

    def test_a_fence_may_be_allowed(self):
        """If this failed, an upgrade script could not get past an intended fence, or would get past other warnings."""
        self.summary |= {"partitions": {"total": 1, "leaderless": 0, "behind": 0}}
        self.reports["ready"] = {"missing": []}
        for only_fences, status in (True, 0), (False, 10):
            self.summary["verdict"] = {"status": "warn", "text": "Fenced.", "todo": "", "only_fences": only_fences}
            self.expect(10, "doctor", "Fenced.")
            self.expect(status, "doctor --allow-fenced", "Fenced.")

    def test_a_dry_run_names_its_cluster(self):
        """If this failed, somebody would add --yes without seeing that it is the wrong cluster."""
        self.add_contexts("prod", "standby")
        self.expect(0, "secret rotate -b standby", f"cluster: standby ({ADDRESS})")
        self.expect(0, "secret rotate", f"cluster: {ADDRESS}")
        self.topics["orders"] = [partition()]
        self.expect(0, "topic describe orders", without=["cluster:"])

    def test_no_advice_confirms_a_deletion(self):
        """If this failed, a pasted command would delete data without showing what."""
        pattern = re.compile(rf"nebula ({DELETING})[^`\n]*--yes")
        files = (each for each in (ROOT / "nebula").rglob("*.py") if each.name not in NOT_ADVICE)
        texts = ((each.name, JOINS.sub(" ", each.read_text())) for each in files)
        self.assertEqual([(name, found[0]) for name, text in texts for found in pattern.finditer(text)], [])

    def test_commands_print_their_advice_with_advise(self):
        """If this failed, advice would lack its -b, or a dry run would not name its cluster."""
        calls = (
            (path.name, ast.unparse(node))
            for path in (ROOT / "nebula" / "cli").rglob("*.py")
            if path.name not in WITHOUT_CLUSTER
            for node in ast.walk(ast.parse(path.read_text()))
            if isinstance(node, ast.Call) and any(each.arg == "err" for each in node.keywords)
        )
        self.assertEqual([call for call in calls if re.search("nebula [a-z]|add --yes", call[1])], [])
