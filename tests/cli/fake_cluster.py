"""Runs whole commands against a fake client and a manual clock. No socket is opened."""

import json
import os
import shlex
import time
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin import plans
from nebula.cli import cluster, health
from nebula.cli.commands import groups, transactions
from nebula.cli.doctor import cluster_checks, diagnosis, kafka
from nebula.client import Config, Node, PartitionInfo, TopicInfo, TopicSchedules
from nebula.client.blocking import at_once
from nebula.client.core.administration.record_counts import RecordCount
from nebula.client.core.membership.commits import CommittedOffset
from nebula.errors.client import ConnectionRefused, GroupNotEmpty, InvalidGroup, NoSuchTopic
from nebula.levels import NEWEST
from nebula.operations import draining, promotion, reassignment, reports, secret_rotation, tiered_storage
from tests.cli.running import nebula

BASE_PORT = 11550
ADDRESS = f"127.0.0.1:{BASE_PORT}"
NOW = 1_800_000_000.0
UNKNOWN_REPORT = {"error": {"code": "NEB-2401", "text": "no such report"}}
CHANGES = {
    "abort_transaction", "add_acls", "add_partitions", "alter_group_configs", "alter_quota", "alter_topic_configs",
    "cancel_schedule", "create_topic", "delete_group", "delete_records", "delete_topic", "move_replicas", "order",
    "publish", "publish_many", "remove_acls", "remove_group_member", "remove_node", "remove_user",
    "resend_dead_letters", "reset_group", "set_password",
}  # fmt: skip
"""The client's methods that change a cluster."""


def respond(response, *arguments, **options):
    """Evaluate a scripted response: a value, an exception to raise, or a function that returns either."""
    if callable(response):
        response = response(*arguments, **options)
    if isinstance(response, BaseException):
        raise response
    return response


def in_turn(*responses):
    """A response that changes with each call. The last one stays."""
    left = list(responses)
    return lambda *_arguments, **_options: left.pop(0) if len(left) > 1 else left[0]


def partition(number=0, replicas=(1, 2, 3), **fields):
    """A healthy partition with the offsets 10 to 29, except for `fields`."""
    return PartitionInfo(number, replicas[0], 4, list(replicas), list(replicas), 10, 30)._replace(**fields)


def configs(values, default=False):
    return {name: Config(name, value, default, False, 0) for name, value in values.items()}


def schedules(topic, state="running", pending=0, upcoming=()):
    return TopicSchedules(topic, state, pending, 0, 0.0, None, "", upcoming)


class ManualTime:
    """The module `time`, where sleeping only advances the clock."""

    strftime, gmtime = time.strftime, time.gmtime

    def __init__(self):
        self.elapsed = 0.0

    def monotonic(self):
        return self.elapsed

    def time(self):
        return NOW + self.elapsed

    def sleep(self, seconds):
        self.elapsed += seconds
        assert self.elapsed < 1000, "the command does not end"


class FakeCluster:
    """The part of a core's `Cluster` that plans use."""

    environment = SimpleNamespace(wall_ms=lambda: int(1000 * NOW))

    def __init__(self, client):
        self.client = client

    async def topic(self, name, _deadline):
        return self.client.describe_topic(name)


class FakeTopicCalls(FakeCluster):
    """The calls of `core.admin` that plans make. Their dry runs accept everything."""

    async def delete(self, name, _deadline, topic_id):
        self.client.delete_topic(name)

    async def alter_configs(self, *_arguments, dry):
        pass

    add_partitions = alter_configs

    async def report(self, _path, _deadline, topic):
        return None


class FakeGroupCalls(FakeCluster):
    """The calls of `core.groups` that plans make."""

    async def require_empty(self, name, _deadline):
        if self.client.describe_group(name).members:
            raise GroupNotEmpty()

    async def offsets(self, name, _deadline):
        return {tp: CommittedOffset(offset) for tp, offset in self.client.group_offsets(name).items()}

    async def retries_before(self, *_arguments):
        return self.client.waiting_retries()

    async def reset_targets(self, _topic, _to, partitions, _deadline):
        found = self.client.reset_group(dry_run=True)
        return {
            tp: at for tp, at in found.items() if not partitions or tp.partition in partitions
        }, found.is_out_of_range

    async def reset_to(self, name, targets, _to, _deadline, dry):
        return self.client.reset_group(name, targets, dry_run=dry)

    async def delete(self, name, _deadline):
        self.client.delete_group(name)


class FakeClient:
    """A `NebulaClient` whose methods give the scripted `responses`, and record the changes that they are asked for."""

    def __init__(self, responses):
        self.responses, self.changes = responses, []
        self._core = SimpleNamespace(admin=FakeTopicCalls(self), groups=FakeGroupCalls(self), cluster=FakeCluster(self))
        self._core.loop = SimpleNamespace(now=0.0)

    def _call(self, begin, _timeout):
        return at_once(begin(0.0))

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        pass

    def close(self, _timeout=None):
        pass

    def __getattr__(self, method):
        if method not in CHANGES and method not in self.responses:
            raise AttributeError(f"the test has no response for {method}")

        def call(*arguments, timeout=None, **options):
            if method in CHANGES and not options.get("dry_run"):
                self.changes.append((method, *arguments))
            return respond(self.responses.get(method), *arguments, **options)

        return call


class CommandCase(SynchronousTestCase):
    """Commands with their own contexts and environment."""

    address = ADDRESS
    """The value of NEBULA_BROKERS, so that no command uses its default address."""

    def setUp(self):
        self.folder = Path(self.enterContext(TemporaryDirectory()))
        self.enterContext(mock.patch.dict(os.environ, XDG_CONFIG_HOME=str(self.folder)))
        for name in ("NEBULA_CA", "NEBULA_USER", "NEBULA_PASSWORD_FILE", "NEBULA_REGISTRY"):
            os.environ.pop(name, None)

    def file(self, name, text):
        """Write a file that only its owner can read, as secrets require. Return its path."""
        (self.folder / name).touch(0o600)
        (self.folder / name).write_text(text)
        return str(self.folder / name)

    def expect(self, status, command, *phrases, without=(), stdin=""):
        """Run a command line. Check its exit status, and that it prints all `phrases` and none of `without`."""
        os.environ["NEBULA_BROKERS"] = self.address
        ran = nebula(*shlex.split(command), text=stdin)
        self.assertEqual(ran.code, status, (command, ran))
        for phrase in phrases:
            self.assertIn(phrase, ran.out + ran.err)
        for phrase in without:
            self.assertNotIn(phrase, ran.out + ran.err)
        return ran

    def columns(self, status, command, *names, **checks):
        """Some columns of the rows that a command prints as JSON."""
        rows = json.loads(self.expect(status, f"{command} -o json", **checks).out)
        return [tuple(row[name] for name in names) for row in rows]


class FakeClusterCase(CommandCase):
    """Three healthy nodes without topics. Tests edit the attributes that `setUp` defines."""

    def setUp(self):
        super().setUp()
        self.nodes, self.topics, self.configs = {}, {}, {}
        self.patch(plans, "_warn_of_retries", mock.AsyncMock(return_value=None))
        self.count_released = mock.AsyncMock(return_value=RecordCount(0, True))
        self.patch(plans, "count_released", self.count_released)
        self.count_records = mock.AsyncMock(return_value=RecordCount(25, True))
        for name in "count_records", "count_older":
            self.patch(plans, name, self.count_records)
        for name in "require_on_topic", "require_on_group":
            self.patch(plans, name, mock.AsyncMock())
        self.moves_finish = True
        """Whether the metadata shows the reassignments that the running command has requested."""
        self.unreachable = {}
        """The error of a connection to a node, by its ID."""
        for number in (1, 2, 3):
            self.add_node(number)
        self.levels = {"id": 1, "finalized": NEWEST, "newest": NEWEST, "nodes": {"n1": NEWEST}}
        self.summary = {"seen_from": "n1"}
        """The report "cluster" without its nodes."""
        self.reports = {"cluster": lambda _node: self.cluster_report(), "levels": self.levels}
        self.reports["load"] = {"bottleneck": None, "is_short_of_memory": False}
        """Responses by the beginning of a path. Functions get the node's ID."""
        self.paths = []
        self.responses = {
            "cluster_id": None,
            "nodes": lambda: [self.node(number) for number in self.nodes],
            "leader": self.node(2),
            "node_configs": configs({"nebula.port": "1"}),
            "report": self._report,
            "topics": self._topic_names,
            "describe_topic": self._describe_topic,
            "describe_topics": self._describe_topics,
            "topic_configs": lambda name: configs(self.configs.get(name, {})),
            "offsets": lambda name: {each.partition: (each.low, each.high) for each in self.topics[name]},
            "moving": {},
            "groups": [],
            "describe_group": InvalidGroup(),
            "group_configs": {},
            "group_portrait": None,
            "open_transactions": [],
        }
        self.client, self.time = FakeClient(self.responses), ManualTime()
        self.patch(cluster, "new_client", lambda brokers, **_settings: self._connect(brokers[0]))
        self.patch(reports, "socket", SimpleNamespace(create_connection=self._probe))
        for module in (
            cluster_checks,
            diagnosis,
            kafka,
            groups,
            health,
            draining,
            promotion,
            reassignment,
            secret_rotation,
            tiered_storage,
            transactions,
        ):
            self.patch(module, "time", self.time)
        self.patch(diagnosis, "settled_report", partial(diagnosis.settled_report, sleep=self.time.sleep))

    def add_node(self, number, **fields):
        row = {"id": number, "node": f"n{number}", "state": "up", "replicas": 0, "leads": 0, "may_stop": True}
        self.nodes[number] = row | {"sync_ms": 1.0, "stall_ms": 1.0, "kernel": "C", "fast_path": "on"} | fields

    def stop_node(self, number):
        self.nodes[number]["state"] = "away"
        self.unreachable[number] = ConnectionRefused("connection refused")

    def node(self, number):
        row = self.nodes[number]
        return Node(number, "127.0.0.1", BASE_PORT + number, row["state"] == "up", rack=row.get("rack"))

    def cluster_report(self):
        return {"at": self.time.time(), "nodes": [dict(row) for row in self.nodes.values()], **self.summary}

    def expect(self, status, command, *phrases, changes=(), **checks):
        """Also check that the command makes exactly these `changes`. With None, the test checks them itself."""
        self.client.changes.clear()
        self.time.elapsed = 0.0
        ran = super().expect(status, command, *phrases, **checks)
        if changes is not None:
            self.assertEqual(self.client.changes, list(changes), command)
        return ran

    def _connect(self, address):
        error = self.unreachable.get(address[1] - BASE_PORT)
        return FakeClient({"nodes": error}) if error else self.client

    def _probe(self, address, _timeout):
        if address[1] - BASE_PORT in self.unreachable:
            raise ConnectionRefusedError
        return self.client

    def _report(self, path, node=None):
        self.paths.append(path)
        key = max(filter(path.startswith, self.reports), key=len, default=None)
        return respond(self.unreachable.get(node) or self.reports.get(key), node)

    def _topic_names(self, internal=False):
        return [name for name in self.topics if internal or not name.startswith("__")]

    def _describe_topic(self, name, offsets=True):
        if name not in self.topics:
            raise NoSuchTopic(name)
        rows = [each if offsets else each._replace(low=-1, high=-1) for each in self.topics[name]]
        for method, *arguments in self.client.changes:
            if method == "move_replicas" and self.moves_finish:
                (moves,) = arguments
                rows = [each._replace(replicas=moves.get((name, each.partition)) or each.replicas) for each in rows]
        return TopicInfo(name, "", name.startswith("__"), rows)

    def _describe_topics(self, names=None, internal=False, offsets=True):
        return [self._describe_topic(name, offsets) for name in names or self._topic_names(internal)]
