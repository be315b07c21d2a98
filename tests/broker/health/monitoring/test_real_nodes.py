"""Monitoring of real nodes: health, readiness, metrics, events, and notifications to their supervisor."""

import json
import os
import signal
import socket
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

from confluent_kafka import Consumer, TopicPartition
from prometheus_client.parser import text_string_to_metric_families
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.monitoring.metrics import METRICS
from nebula.client import NebulaClient
from nebula.testing.processes import ProcessCluster, eventually
from nebula.testing.wireclient import WireClient
from tests.support.apis import Api
from tests.support.process_world import ThreeNodes

TIER = "full"


def get(cluster: ProcessCluster, name: str, path: str) -> tuple[int, str]:
    """A page of a node: status and text."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{cluster.port(name) + 3000}{path}", timeout=10) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as refused:
        return refused.code, refused.read().decode()


def samples(cluster: ProcessCluster, name: str) -> dict[tuple[str, tuple[str, ...]], float]:
    """(sample, label values in the order of their names) → value."""
    families = text_string_to_metric_families(get(cluster, name, "/metrics")[1])
    return {(s.name, tuple(s.labels.values())): s.value for family in families for s in family.samples}


def events(cluster: ProcessCluster, name: str, query: str = "") -> Iterator[dict[str, Any]]:
    """Events of a node, from the oldest kept on; each wait is bounded."""
    with urllib.request.urlopen(f"http://127.0.0.1:{cluster.port(name) + 3000}/events{query}", timeout=20) as stream:
        for line in stream:
            if line.startswith(b"data: "):
                yield json.loads(line[6:])


class OperationsTests(ThreeNodes):
    """Three nodes."""

    def test_ready_means_caught_up(self) -> None:
        """If this fails, a rolling restart stops the next node while this one's replicas are behind."""
        cluster = self.cluster
        self.create("caught", 1)
        load = self.load("caught")
        load.send(10)
        load.finish()
        for name in cluster.names:
            self.assertEqual(get(cluster, name, "/healthz"), (200, "alive\n"))
            eventually(f"{name} ready", lambda: get(cluster, name, "/readyz") == (200, "ready\n"))
        victim = next(name for name in cluster.names if name != cluster.leader_of("caught", 0))
        cluster.kill(victim)
        load.send(3000)
        load.finish()
        cluster.restart(victim)
        eventually("ready again", lambda: get(cluster, victim, "/readyz")[0] == 200)
        self.assertGreaterEqual(samples(cluster, victim)["nebula_raft_commit_offset", ("caught-0",)], 0)
        self.replicas_agree("caught", 0, 3010)
        others = [name for name in cluster.names if name != victim]
        for name in others:
            cluster.kill(name)

        def alone() -> bool:
            status, text = get(cluster, victim, "/readyz")
            return status == 503 and "no leader" in text

        eventually("a lonely node says that it has no leaders", alone)
        self.assertEqual(get(cluster, victim, "/healthz")[0], 200)

    def test_metrics_of_a_cluster_at_work(self) -> None:
        """If this fails, graphs show nothing, or something else than what happened."""
        cluster = self.cluster
        self.create("busy", 1)
        load = self.load("busy")
        load.send(100)
        load.finish()
        leader = cluster.leader_of("busy", 0)
        consumer = Consumer(
            {
                "bootstrap.servers": cluster.bootstrap,
                "group.id": "workers",
                "enable.auto.commit": False,
                "log_level": 0,
                "auto.offset.reset": "earliest",
            }
        )
        self.addCleanup(consumer.close)
        consumer.subscribe(["busy"])
        read = 0
        while read < 100:
            read += sum(message.error() is None for message in consumer.consume(100, 20))
        consumer.commit(offsets=[TopicPartition("busy", 0, 40)], asynchronous=False)
        found = samples(cluster, leader)
        self.assertEqual(found["nebula_produce_records_total", ("busy",)], 100)
        self.assertEqual(found["nebula_fetch_records_total", ("busy",)], 100)
        self.assertGreater(found["nebula_fetch_bytes_total", ("busy",)], 100)
        self.assertEqual(found["nebula_raft_role", ("busy-0",)], 4)
        self.assertEqual(found["nebula_raft_commit_offset", ("busy-0",)], 100)
        self.assertGreaterEqual(found["nebula_raft_elections_total", ("busy-0",)], 1)
        self.assertEqual(found["nebula_gossip_members", ("alive",)], 3)
        self.assertGreater(found["nebula_request_seconds_count", ("produce",)], 0)
        self.assertGreater(found["nebula_fsync_seconds_count", ("log",)], 0)
        self.assertIn(("nebula_reactor_stall_seconds_max", ()), found)
        peers = [labels[1] for name, labels in found if name == "nebula_raft_match_lag" and labels[0] == "busy-0"]
        self.assertEqual(sorted(peers), sorted(name for name in cluster.names if name != leader))

        def lag() -> float | None:
            for name in cluster.names:
                rows = samples(cluster, name)
                if ("nebula_group_lag_records", ("workers", "0", "busy")) in rows:
                    self.assertGreater(rows["nebula_group_lag_seconds", ("workers", "0", "busy")], 0)
                    self.assertEqual(rows["nebula_group_members", ("workers",)], 1)
                    self.assertGreaterEqual(rows["nebula_group_rebalances_total", ("joined",)], 1)
                    return rows["nebula_group_lag_records", ("workers", "0", "busy")]
            return None

        self.assertEqual(eventually("the lag of the group", lag, 30), 60)
        with NebulaClient(cluster.bootstrap) as client:
            client.publish("busy", None, "later", at=timedelta(hours=1))
        pending = "nebula_schedules_pending", ("busy",)
        scheduling = eventually(
            "the schedule is counted",
            lambda: [rows for name in cluster.names if (rows := samples(cluster, name)).get(pending) == 1],
        )
        found |= {key: value for key, value in scheduling[0].items() if key[0].startswith("nebula_schedules_")}
        missing = {name for name in METRICS if not any(key[0].startswith(name) for key in found)}
        elsewhere = {name for name in METRICS if name.startswith("nebula_group_") and name != "nebula_group_rebalances"}
        unused = ("nebula_tier_", "nebula_mirror_", "nebula_backup_")
        elsewhere |= {name for name in METRICS if name.startswith(unused)}
        # Each partition has a leader, nothing is wrong, the nodes have no certificates, and growth is not known yet.
        self.assertEqual(
            missing - elsewhere,
            {"nebula_partitions_without_leader", "nebula_trouble", "nebula_certificate_left_seconds"}
            | {"nebula_disk_full_seconds", "nebula_topic_growth_bytes_per_day"},
        )

    def test_events_explain_a_failover(self) -> None:
        """If this failed, the event log would not explain a failover."""
        cluster = self.cluster
        self.create("told", 1)
        victim = cluster.leader_of("told", 0)
        witness = next(name for name in cluster.names if name != victim)
        cluster.kill(victim)
        eventually("a successor", lambda: cluster.leader_of("told", 0) != victim)
        shape = {"id", "ts", "node", "kind", "group", "type", "from", "to", "term", "offset", "cause"}
        for event in events(cluster, witness, "?kind=raft"):
            optional = {"silence_s", "has_exited"} if event["type"] == "leaderless" else set()
            self.assertEqual((set(event) - optional, event["node"], event["kind"]), (shape, witness, "raft"))
            if event["group"] == "told-0" and event["to"] not in (None, victim):
                break
        for event in events(cluster, witness, "?kind=gossip"):
            if (event["type"], event["to"]) == ("dead", victim):
                break

    def test_logs_are_json_without_a_terminal(self) -> None:
        """If this failed, a log collector would have to guess where a message ends,
        or a client could inject lines (80)."""
        cluster = self.cluster
        hostile = 'x\n{"level": "critical", "msg": "forged"}\n\x1b[31m'
        with WireClient(cluster.client_address("n1")) as client:
            client.call(Api.Metadata, 9, {"topics": [{"name": hostile}], "allow_auto_topic_creation": True})
        with socket.create_connection(cluster.client_address("n1")) as raw:
            raw.sendall(b"\x00\x00\x00\x20" + hostile.encode()[:32].ljust(32))
            raw.recv(1)
        for name in cluster.names:
            eventually(f"{name} says that it is ready", lambda: f"{name} is ready: clients" in cluster.log(name))
            lines = [json.loads(line) for line in cluster.log(name).splitlines()]
            self.assertNotIn("forged", [row["msg"] for row in lines])
            for row in lines:
                self.assertLessEqual({"ts", "level", "logger", "msg"}, set(row))


class SupervisorTests(SynchronousTestCase):
    """One node under something that talks like systemd."""

    def test_notices(self) -> None:
        """If this fails, systemd treats the node as ready too early, for hung, or kills it while it hands over."""
        cluster = ProcessCluster(1)
        self.addCleanup(cluster.close)
        path = os.path.join(cluster.directory, "notify")
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
            supervisor.bind(path)
            supervisor.settimeout(20)
            cluster.wrapper = ["env", f"NOTIFY_SOCKET={path}", "WATCHDOG_USEC=200000"]
            cluster.start()
            messages = [supervisor.recv(1000).decode()]
            while not messages[-1].startswith("READY=1"):
                messages.append(supervisor.recv(1000).decode())
            self.assertTrue(messages[0].startswith("STATUS=starting"))
            while messages[-1] != "WATCHDOG=1":
                messages.append(supervisor.recv(1000).decode())
            cluster.processes["n1"].send_signal(signal.SIGTERM)
            while not messages[-1].startswith("STOPPING=1"):
                messages.append(supervisor.recv(1000).decode())
            cluster.processes["n1"].wait(20)

    def test_http_can_be_moved_and_switched_off(self) -> None:
        """If this fails, the pages are served where the operator wanted none, or a taken port causes a traceback."""
        cluster = ProcessCluster(1)
        self.addCleanup(cluster.close)
        argv = [*cluster.command("n1"), "--listen-http", "tcp:x"]
        result = subprocess.run(argv, cwd=cluster.directory, capture_output=True, text=True, timeout=120)
        self.assertIn("NEB-1206 --listen-http", result.stdout + result.stderr)
        with socket.create_server(("127.0.0.1", cluster.port("n1") + 3000)):
            result = subprocess.run(
                cluster.command("n1"), capture_output=True, text=True, timeout=120, cwd=cluster.directory
            )
            self.assertIn("NEB-1202", result.stdout + result.stderr)
            self.assertNotEqual(result.returncode, 0)
            cluster.flags["n1"] = ["--listen-http", "off"]
            cluster.start()
