"""The console and the CLI have equal effects and equal refusals, and a preview is what its action then does."""

import contextlib
import os
import random
import re
import shlex
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from generators.admin_operations import operations_by_name
from nebula.client import Acl, AclFilter, GiveUp
from nebula.errors import ClientError
from nebula.testing.processes import eventually
from tests.broker.admin.test_workflows_api import ConsoleBroker
from tests.cli.running import nebula

TIER = "gate"
ALSO_TESTS = ("cli",)

ACL = {"user": "eve", "do": "read", "kind": "topic", "name": "@"}
PROTECTED = {"nebula.deletion.protection": "true"}
TABLE = (
    ("topic-create", {"topic": "@-new", "partitions": 2}, "topic create @-new -p 2"),
    ("topic-create", {"topic": "@"}, "topic create @"),
    ("publish", {"topic": "@", "key": "k", "value": "v"}, "topic produce @ -k k -m v"),
    ("topic-configure", {"topic": "@", "configs": {"retention.ms": -1}}, "topic alter @ -c retention.ms=-1"),
    ("topic-configure", {"topic": "@", "configs": {"cleanup.policy": "x"}}, "topic alter @ -c cleanup.policy=x"),
    ("topic-configure", {"topic": "@-new", "configs": PROTECTED},
     "topic alter @-new -c nebula.deletion.protection=true"),
    ("topic-delete", {"topic": "@-new"}, "topic delete @-new --yes"),
    ("topic-configure", {"topic": "@-new", "configs": dict.fromkeys(PROTECTED)},
     "topic alter @-new --unset nebula.deletion.protection"),
    ("topic-grow", {"topic": "@-new", "partitions": 3}, "topic alter @-new -p 3"),
    ("schedule-cancel", {"topic": "@", "id": "later"}, "schedule cancel @ later"),
    ("group-configure", {"group": "@-q", "configs": {"share.delivery.count.limit": 7}},
     "group alter @-q -c share.delivery.count.limit=7"),
    ("group-pause", {"group": "@-q"}, "group pause @-q"),
    ("group-pause", {"group": "@-g"}, "group pause @-g"),
    ("job-retry", {"group": "@-q", "error": "0"}, "job retry @-q --error 0 --yes"),
    ("job-discard", {"group": "@-q", "error": "1"}, "job discard @-q --error 1 --yes"),
    ("job-resend", {"group": "@-q", "error": "2"}, "job resend @-q --error 2 --yes"),
    ("topic-resend", {"topic": "@-dead", "group": "@-g"}, "topic resend @-dead -g @-g --yes"),
    ("topic-resend", {"topic": "@-dead", "all_groups": True}, "topic resend @-dead --all-groups --yes"),
    ("group-resume", {"group": "@-q"}, "group resume @-q"),
    ("group-reset", {"group": "@-g", "topic": "@", "to": {"0": 2}}, "group reset @-g -t @ --to 2 --yes"),
    ("group-delete", {"group": "@-g"}, "group delete @-g --yes"),
    ("right-add", ACL, "acl add eve read topic @"),
    ("right-remove", ACL, "acl remove eve read topic @ --yes"),
    ("transaction-abort", {"transaction": "@-txn"}, "txn abort @-txn --yes"),
    ("topic-delete", {"topic": "@-new"}, "topic delete @-new --yes"),
    ("topic-delete", {"topic": "@-new"}, "topic delete @-new --yes"),
    ("group-delete", {"group": "@-g"}, "group delete @-g --yes"),
    ("node-drain", {"node": "n3"}, "members drain 3"),
    ("node-remove", {"node": "n3"}, "members remove 3 --yes"),
)  # fmt: skip
"""An action, its parameters and its command. `@` is `viaweb` in the console, and `viacli` in the command."""


def named(value, name):
    return {key: each.replace("@", name) if isinstance(each, str) else each for key, each in value.items()}


def fail(job):
    raise (OSError if job.offset < 2 else GiveUp)(job.text())


class EqualityTests(SynchronousTestCase):
    """Three nodes, so that most requests of the console go to another one."""

    def setUp(self):
        self.password = Path(self.mktemp()).absolute()
        self.password.write_text("a long password")
        self.password.chmod(0o600)
        self.broker = self.enterContext(
            ConsoleBroker(3, offsets_partitions=3, auth="on", admin_password_file=str(self.password))
        )
        self.login = {"user": "admin", "password": "a long password"}
        self.admin = self.broker.client(**self.login)
        self.admin.set_password("bob", "a long password")
        self.admin.add_acls([Acl("User:bob", "describe", kind, "*") for kind in ("topic", "group", "transactional-id")])
        for name in "viaweb", "viacli":
            self.prepare(name)

    def prepare(self, name):
        """Two jobs of a queue wait for retries and two are dead. A consumer group has a dead letter too."""
        admin = self.admin
        admin.create_topic(name, 1)
        admin.create_topic(f"{name}-txn", 1)
        admin.publish_many(name, [(None, str(number)) for number in range(4)])
        admin.publish(name, None, "later", at=timedelta(days=1), schedule_id="later")
        seen = []
        stop = SimpleNamespace(is_set=lambda: len(seen) >= 4)
        admin.run_jobs(lambda job: seen.append(job) or fail(job), name, group=f"{name}-q", pause=3000, stop=stop)
        admin.reset_group(f"{name}-g", name, 1)
        admin.publish(f"{name}-dead", None, "0", headers={"dead.topic": name, "dead.group": f"{name}-g"}, partition=0)
        producer = self.broker.client(**self.login, transactional_id=f"{name}-txn", transaction_timeout=850)
        transaction = producer.transaction()
        transaction.__enter__()
        producer.publish(f"{name}-txn", None, "open")

    def state(self, name):
        admin = self.admin
        topics = sorted(each for each in admin.topics() if each.removeprefix("retry.").startswith(name))
        groups = sorted(each.name for each in admin.groups() if each.name in (f"{name}-g", f"{name}-q"))
        counts = admin.list_jobs(f"{name}-q", limit=0).counts
        found = [
            [(each, len(admin.describe_topic(each, offsets=False).partitions)) for each in topics],
            sorted(record.value for record in admin.consume(name, until_end=True)),
            admin.topic_configs(name),
            {
                key: re.sub(r"\d{13}", "TIME", each.value or "")
                for key, each in admin.group_configs(f"{name}-q").items()
            },
            [(each, admin.group_offsets(each).get((name, 0))) for each in groups],
            counts["dead"],
            counts["retrying"] + counts["ready"],
            admin.schedules(name)[0].pending,
            admin.acls(AclFilter("User:eve", name=name)),
            [each.name for each in admin.open_transactions() if each.name == f"{name}-txn"],
        ]
        return [repr(each).replace(name, "@") for each in found]

    def has_equal_states(self):
        differences = [
            pair for pair in zip(self.state("viaweb"), self.state("viacli"), strict=True) if len({*pair}) > 1
        ]
        if differences:
            raise LookupError(repr(differences))
        return True

    def in_console(self, user, action, body):
        """The code of the refusal, or None. It previews and then confirms, as a page does."""
        self.broker.credentials = f"{user}:a long password"
        response = self.broker.act(action, **named(body, "viaweb"), preview=True)
        if "error" not in response:
            response = self.broker.act(action, **named(body, "viaweb"), plan=response["plan"])
            self.assertNotIn("error", response, "the preview has not refused it")
        return response.get("error", {}).get("code")

    def in_cli(self, user, line):
        """The code of the refusal, or None. A command with --yes has a dry run first."""
        is_previewed = line.endswith(" --yes") and not line.startswith("acl ")
        code = self.run_command(user, line.removesuffix(" --yes") if is_previewed else line)
        if is_previewed:
            self.assertEqual(self.run_command(user, line), code, f"the dry run differs: {line}")
        return code

    def run_command(self, user, line):
        with mock.patch.dict(os.environ, NEBULA_USER=user, NEBULA_PASSWORD_FILE=str(self.password)):
            ran = nebula(*shlex.split(line.replace("@", "viacli")), "-b", self.broker.bootstrap)
        return (re.findall(r"NEB-\d+", ran.err) or [ran])[-1] if ran.code else None

    def test_each_action(self):
        """If this failed, the console would do something else than its command, or refuse for another reason."""
        others = {"node-yield", "chaos"}  # they have no command
        self.assertEqual({action for action, *_ in TABLE} | others, operations_by_name("action").keys())
        refusals = []
        for action, body, line in TABLE:
            denied = self.in_console("bob", action, body)
            self.assertEqual((denied, line), (self.in_cli("bob", line), line))
            self.assertIsNotNone(denied, line)
            refusals.append(self.in_console("admin", action, body))
            self.assertEqual((refusals[-1], line), (self.in_cli("admin", line), line))
            eventually(f"the same state after {line}", self.has_equal_states)
        self.assertEqual(
            " ".join(filter(None, refusals)).replace("NEB-", ""), "1104 1102 1113 1405 1420 1107 1405 1106 3102"
        )


class PreviewTests(SynchronousTestCase):
    def setUp(self):
        self.broker = self.enterContext(ConsoleBroker(1))
        self.client = self.broker.client()
        self.producer = self.broker.client(transactional_id="writer")

    def write(self, topic, rng):
        for _ in range(rng.randint(3, 6)):
            rows = [(str(rng.randrange(6)), "v") for _ in range(rng.randint(1, 4))]
            if (kind := rng.choice(("plain", "committed", "aborted", "scheduled"))) == "plain":
                self.client.publish_many(topic, rows)
            elif kind == "scheduled":
                self.client.publish(topic, *rows[0], at=timedelta(0))
                eventually("the delivery", lambda: self.client.schedules(topic)[0].pending == 0)
            else:
                with contextlib.suppress(GiveUp), self.producer.transaction():
                    self.producer.publish_many(topic, rows)
                    if kind == "aborted":
                        raise GiveUp("abort")
        eventually("the markers", lambda: not self.client.open_transactions())

    def offsets(self, topic, first=0):
        return [record.offset for record in self.client.consume(topic, until_end=True) if record.offset >= first]

    def confirm(self, action, between, **body):
        """Preview an action, call `between`, and confirm it. Return the preview's text, or None if it is refused."""
        preview = self.broker.act(action, **body, preview=True)
        if "error" in preview:
            return None
        between()
        self.assertEqual(self.broker.act(action, **body, plan=preview["plan"]).get("changes"), preview["changes"])
        return preview["text"]

    def test_previews_count_what_consumers_get(self):
        """If this failed, a preview would count markers, aborted records or compacted gaps, or its action would
        apply to records that were published after it."""
        seeds = range(int(first := os.environ.get("NEBULA_SEED", 0)), int(first) + 4)
        for seed in seeds:
            configs = {"cleanup.policy": "compact", "max.compaction.lag.ms": 60_000} if seed % 2 else {}
            self.client.create_topic(f"t{seed}", 1, configs=configs)
            self.client.publish_many(f"t{seed}", [("0", "replaced")] * 3)
            self.write(f"t{seed}", random.Random(seed))
        self.broker.advance(timedelta(hours=1))
        for seed in seeds:
            topic, rng = f"t{seed}", random.Random(seed)
            if seed % 2:
                eventually("the compaction", lambda: self.offsets(topic)[0] > 0)
            self.check_resets(topic, rng)
            self.check_commands(topic, rng, is_compacted=seed % 2)
            count = len(self.offsets(topic))
            self.assertRegex(self.confirm("topic-delete", list, topic=topic), f"its {count} records?( and| would)")
            self.assertRaises(ClientError, self.client.describe_topic, topic)

    def test_a_retention_preview_counts_what_the_next_check_deletes(self):
        """If this failed, a preview would count expired records that share a segment with newer ones, that have just
        arrived, or that a group holds back."""
        broker = self.enterContext(ConsoleBroker(3, offsets_partitions=3))
        self.broker, self.client, self.producer = broker, broker.client(), broker.client(transactional_id="writer")
        cases = {"old": 1, "mixed": 0, "backfilled": 0, "held": 0, "half": None, "segments": None}
        for seed, topic in enumerate(cases):
            self.client.create_topic(topic, 1, configs={"segment.ms": 86_400_000} if cases[topic] is None else {})
            if topic != "backfilled":
                self.write(topic, random.Random(seed))
        self.client.reset_group("reader", "held", 0)
        broker.advance(timedelta(days=2))
        for topic in "mixed", "half", "segments":
            self.write(topic, random.Random(7))
        self.client.publish("backfilled", None, "late", timestamp_ms=1_000_000_000_000)
        before, counts = {topic: self.offsets(topic) for topic in cases}, {}
        for topic, share in cases.items():
            name, value = ("nebula.retention.segments", 1) if topic == "segments" else ("retention.ms", "1d")
            warning = broker.act("topic-configure", topic=topic, configs={name: value}, preview=True)["warning"]
            counts[topic] = int(re.search(r"retention would delete (\d+) record", warning)[1])
            self.assertIn(warning, nebula("topic", "alter", topic, "-c", f"{name}={value}", "-b", broker.bootstrap).err)
            expected = range(1, len(before[topic])) if share is None else [share * len(before[topic])]
            self.assertIn(counts[topic], expected, topic)
            broker.act("topic-configure", topic=topic, configs={name: value})
        broker.advance(timedelta(minutes=6))
        kept = {topic: before[topic][counts[topic] :] for topic in cases}
        eventually("the deletions", lambda: {topic: self.offsets(topic) for topic in cases} == kept)

    def command(self, line):
        """The number of records in a dry run's message. The command with --yes must print the same number."""
        texts = [nebula(*f"{line}{yes}".split(), "-b", self.broker.bootstrap).err for yes in ("", " --yes")]
        preview, result = (re.findall(r"(?:skips?|deleted?) (\d+) record", text) for text in texts)
        self.assertEqual(preview, result, texts)
        return sum(map(int, preview))

    def check_commands(self, topic, rng, is_compacted):
        before, end = self.offsets(topic), rng.randrange(self.client.offsets(topic)[0][1])
        count = sum(each < end for each in before)
        self.assertEqual(self.command(f"group reset {topic}-new -t {topic} --to {end}"), count)
        if not is_compacted:
            self.assertEqual(self.command(f"topic trim {topic} 0 {end}"), count)
            self.assertEqual(self.offsets(topic), before[count:])

    def check_resets(self, topic, rng):
        group, position = f"{topic}-readers", 0
        for to in ["next", *rng.choices(("next", "next", "latest", "earliest", {"0": rng.randrange(20)}), k=6)]:
            before = self.offsets(topic)

            def publish():
                self.client.publish(topic, str(rng.random()), "unseen")

            text = self.confirm("group-reset", publish, group=group, topic=topic, to=to, partition=0)
            if text is None:
                self.assertEqual((to, [each for each in before if each >= position]), ("next", []))
                continue
            old, position = position, self.client.group_offsets(group)[topic, 0]
            skipped, repeated = (sum(a <= each < b for each in before) for a, b in ((old, position), (position, old)))
            self.assertRegex(text, f"would skip {skipped} record" if skipped else f"would read {repeated} record")
            self.assertEqual(skipped, 1 if to == "next" else skipped)
            self.assertGreater(len(self.offsets(topic, position)), 0, "the unseen record was skipped")
