"""Bad nights of real nodes: `nebula doctor` tells of each,
and Prometheus' own engine fires its alert from what the nodes show."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import urlopen

from prometheus_client.parser import text_string_to_metric_families
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.problem_kinds import ProblemKind
from nebula.cli.generate import alert_rules
from nebula.cli.generate.prometheus import ALERTS
from nebula.client import NebulaClient
from nebula.levels import NEWEST
from nebula.testing import Broker
from nebula.testing.fork_server import FunctionCalls
from nebula.testing.processes import ProcessCluster, eventually
from tests.support.authorities import pem, sign
from tests.support.s3_server import S3Server
from tests.support.tools import need

TIER = "full"
NEEDS = ("prometheus", "s3")

DAY = 86400
MINUTES = 40
"""For so long the metrics of a moment are said to last: longer than any alert waits."""
OLDER: Any = {"node": "n3", "cluster": "", "host": "127.0.0.1", "port": 1, "voters": [], "level": NEWEST - 1}
"""The hello of a node with an older release."""
MADE_UP = {
    "NebulaNodeNotReady": ("nebula_ready", "0+0x{}"),
    "NebulaReplicaLags": ("nebula_raft_match_lag", "200000+0x{}"),
    "NebulaElections": ("nebula_raft_elections_total", "0+10x{}"),
    "NebulaSlowDisk": ("nebula_fsync_seconds_bucket", "0+60x{}"),
    "NebulaDiskFull": ("nebula_disk_full", "1+0x{}"),
    "NebulaBitRot": ("nebula_log_damaged", "1+0x{}"),
}
"""Alerts that are played with real series and made-up values.
`tests.system.process` has these faults, and takes minutes for them."""


def mislead(folder: str) -> None:
    """In a node's process: files in `folder` set its clock, fill its disk,
    and make it compute when it is asked whether it lives."""
    from nebula.broker.disk.system import SYSTEM
    from nebula.broker.health.monitoring.health import Health
    from nebula.broker.network.foreign_peers import ForeignPeers, Rejection

    statvfs, alive, problems = os.statvfs, Health.alive, ForeignPeers.problems

    def told(name: str) -> float:
        return float(Path(folder, name).read_text()) if Path(folder, name).exists() else 0.0

    def disk(path: str) -> os.statvfs_result:
        real = statvfs(path)
        blocks = int(real.f_bavail / (1 - told("used")))
        return os.statvfs_result((real.f_bsize, real.f_frsize, blocks, *real[3:]))

    def busy(health: Health) -> str:
        until = time.thread_time() + told("computes")
        while time.thread_time() < until:
            alive(health)
        return alive(health)

    def rejected(peers: ForeignPeers) -> Iterable[Rejection]:
        if told("rejects"):
            peers.met(OLDER, OLDER | {"node": "n1", "level": NEWEST, "finalized": NEWEST}, None)
        return problems(peers)

    ForeignPeers.problems = rejected
    type(SYSTEM).time = staticmethod(lambda: time.time() + told("ahead"))
    os.statvfs, Health.alive = disk, busy


class MisledCluster(ProcessCluster):
    """Nodes that can be misled about their machines."""

    def _first(self, name: str) -> FunctionCalls:
        os.makedirs(os.path.join(self.directory, name), exist_ok=True)
        return [(f"{__name__}:mislead", os.path.join(self.directory, name))]

    def tell(self, name: str, what: str, value: float) -> None:
        Path(self.directory, "new").write_text(str(value))
        os.replace(Path(self.directory, "new"), Path(self.directory, name, what))

    def page(self, name: str, path: str) -> str:
        try:
            with urlopen(f"http://127.0.0.1:{self.port(name) + 3000}{path}", timeout=60) as answer:
                return str(answer.read().decode())
        except HTTPError as refused:
            return refused.read().decode()


class AlertTests(SynchronousTestCase):
    def setUp(self) -> None:
        need("promtool")
        self.cluster = MisledCluster(3, settings={"GROUP_INITIAL_DELAY": "0", "OFFSETS_PARTITIONS": "1"}, forked=True)
        self.addCleanup(self.cluster.close)
        self.folder = Path(self.cluster.directory)
        self.store = self.enterContext(S3Server())
        self.certify(days=30)
        self.source = self.enterContext(Broker())
        (self.folder / "sources.toml").write_text(f'[old]\nbrokers = "{self.source.bootstrap}"\n')
        for number, name in enumerate(
            self.cluster.names
        ):  # n3 shows a certificate at a second port, which no client here uses
            port, files = self.cluster.port(name) + 2000, self.folder / "own.pem"
            second = f"ssl:{port + 5}:privateKey={files}:certKey={files}" if number == 2 else f"tcp:{port + 5}"
            self.cluster.flags[name] = ["--listen-clients", f"tcp:{port}", "--listen-clients", second]
            self.cluster.flags[name] += ["--tier", self.store.new_url() if number == 2 else self.store.url]
            self.cluster.flags[name] += ["--tier-keys-file", self.store.keys_file]
            self.cluster.flags[name] += ["--sources-file", str(self.folder / "sources.toml")]
        self.cluster.start()
        self.fired: set[str] = set()

    def certify(self, days: float) -> None:
        own = sign(["nebula.example.org"], days=days)
        (self.folder / "new").write_bytes(pem(own) + own.key_as())
        os.replace(self.folder / "new", self.folder / "own.pem")

    def series(self) -> dict[str, str]:
        """What Prometheus would have stored if nothing changed for a while."""
        found = {}
        for name, process in self.cluster.processes.items():
            runs, target = process.poll() is None, {"job": "nebula", "instance": name}
            families = text_string_to_metric_families(self.cluster.page(name, "/metrics") if runs else "")
            samples = [("up", {}, int(runs)), *(each[:3] for family in families for each in family.samples)]
            for metric, labels, value in samples:
                said = ",".join(f"{label}={json.dumps(text)}" for label, text in {**labels, **target}.items())
                if not metric.startswith("nebula_request_seconds"):
                    found[f"{metric}{{{said}}}"] = f"{value:f}+0x{MINUTES}"
        return found

    def series_with(self, kinds: set[str]) -> dict[str, str] | None:
        """The nodes' series, if they include a health problem of each of these kinds."""
        found = self.series()
        problems = [name for name in found if name.startswith("nebula_trouble{")]
        return found if all(any(f'kind="{kind}"' in name for name in problems) for kind in kinds) else None

    def fire(self, series: dict[str, str], expected: Iterable[str], among: str = "Nebula.*", **more: Any) -> None:
        """These alerts fire, and no others. `more` has other fields of promtool's test."""
        names = sorted(expected)
        question = {
            "expr": f'group by (alertname) (ALERTS{{alertstate="firing",alertname=~"{among}"}})',
            "eval_time": f"{MINUTES}m",
            "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in names],
        }
        test = {
            "interval": "1m",
            "input_series": [{"series": k, "values": v} for k, v in series.items()],
            "promql_expr_test": [question],
            **more,
        }
        (self.folder / "alerts.yml").write_text(alert_rules())
        (self.folder / "test.yml").write_text(json.dumps({"rule_files": ["alerts.yml"], "tests": [test]}))
        done = subprocess.run(
            ["promtool", "test", "rules", "test.yml"], cwd=self.folder, capture_output=True, text=True
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.fired.update(names)

    def fire_stalled(self, well: dict[str, str], among: str) -> None:
        """The alert for a stalled group names the time and the record. Real series would need five minutes."""
        name, kept = "NebulaGroupStalled", {"job": "nebula", "cluster": "main", "group": "billing", "topic": "orders"}
        labels = '{job="nebula",cluster="main",instance="n1",group="billing",topic="orders",partition="7"}'
        series = {
            f"nebula_group_stalled_seconds{labels}": f"301+60x{MINUTES}",
            f"nebula_group_stalled_offset{labels}": f"12345678+0x{MINUTES}",
        }
        texts = {
            "summary": next(alert[-1] for alert in ALERTS if alert[0] == name),
            "description": "The offset of billing in orders has not moved for 7m 1s."
            " In partition 7, the next record is at offset 12345678.",
        }
        alerts = [{"exp_labels": kept | {"severity": "warning"}, "exp_annotations": texts}]
        self.fire(
            well | series, [name], among, alert_rule_test=[{"eval_time": "2m", "alertname": name, "exp_alerts": alerts}]
        )

    def fire_growth(self, well: dict[str, str], among: str) -> None:
        """The alert for a disk that will be full has all figures. Real series would need half a day."""
        name, node, values = "NebulaDiskWillFill", 'job="nebula",instance="n1"', "{}+0x90".format
        series = {
            f'nebula_trouble{{kind="growth",about="n1",{node}}}': values(1),
            f"nebula_disk_full_seconds{{{node}}}": values(10 * 86_400),
            f'nebula_topic_growth_bytes_per_day{{{node},topic="orders"}}': values(400 << 20),
        }
        texts = {
            "summary": "The disk of n1 will be full within 30 days. "
            "`nebula doctor` names the topics that grow, and a command for each.",
            "description": "It will be full in 10d 0h 0m 0s. The topic orders grows by 400MiB a day; "
            "`nebula topic alter orders -c retention.ms=AGE` limits it.",
        }
        labels = {"job": "nebula", "instance": "n1", "about": "n1", "kind": "growth", "severity": "warning"}
        test = {"eval_time": "70m", "alertname": name, "exp_alerts": [{"exp_labels": labels, "exp_annotations": texts}]}
        self.fire(well | series, [], among, alert_rule_test=[test])  # the alert fires later than the others
        self.fired.add(name)

    def troubles(self) -> list[dict[str, Any]]:
        return list(json.loads(self.cluster.page("n1", "/api/cluster"))["troubles"])

    def doctor_with(self, subject: str) -> tuple[int, str] | None:
        """The status and output of `nebula doctor`, if the output mentions the subject."""
        command = [str(Path(sys.executable).with_name("nebula")), "doctor", "-b", self.cluster.bootstrap]
        done = subprocess.run(
            command, env={**os.environ, "XDG_CONFIG_HOME": str(self.folder)}, capture_output=True, text=True
        )
        return (done.returncode, done.stdout + done.stderr) if subject in done.stdout else None

    def test_each_alert_fires(self) -> None:
        """Broken: somebody sleeps through a night in which a cluster needs them, or is woken by one that is well."""
        cluster, but_load = (
            self.cluster,
            "|".join(name for name, *_ in ALERTS if name not in ("NebulaStalls", "NebulaLongTurns")),
        )
        client = self.enterContext(NebulaClient(cluster.bootstrap))
        writer = self.enterContext(NebulaClient(cluster.bootstrap, transactional_id="bills-1", transaction_timeout=900))
        for topic in ("orders", "bills"):
            client.create_topic(topic, partitions=1)
        client.publish("orders", "k", "v")
        self.assertEqual(len(list(client.consume("orders", group="billing", timeout=3))), 1)
        well = self.series()
        self.fire(well, [], but_load)
        for alert, (metric, values) in MADE_UP.items():
            slow = [name for name in well if name.startswith(metric + "{") and ('le="' not in name or "Inf" in name)]
            self.fire(well | dict.fromkeys(slow, values.format(MINUTES)), [alert], but_load)
        self.fire_stalled(well, but_load)
        self.fire_growth(well, but_load)
        unfit = 'nebula_trouble{kind="fitness",about="n1",job="nebula",instance="n1"}'  # `test_fitness` has real ones
        self.fire(well | {unfit: f"1+0x{MINUTES}"}, ["NebulaNodeUnfit"], but_load)
        self.fire(well | {unfit.replace("fitness", "file_system"): f"1+0x{MINUTES}"}, ["NebulaDataInMemory"], but_load)
        self.fire(well | {unfit.replace("fitness", "group_memory"): f"1+0x{MINUTES}"}, ["NebulaManyGroups"], but_load)
        self.fire(well | {unfit.replace("fitness", "id_window"): f"1+0x{MINUTES}"}, ["NebulaIdWindowShort"], but_load)

        client.publish("orders", "k", "v")
        self.store.kill()
        client.create_topic("archive", partitions=1, configs={"remote.storage.enable": "true"})
        client.create_topic("copy", partitions=1, configs={"nebula.restoring": "true"})
        client.create_topic("reminders", partitions=1)
        client.publish("reminders", "k", "v", partition=1, at=time.time())
        self.source.client().create_topic("orders", partitions=1)
        client.order(1, "mirror-create", '{"name": "old"}')
        client.create_topic("dlq_missing", partitions=1)  # the names collide, so the loop cannot create dlq.missing
        client.alter_group_configs("workers", {"errors.deadletterqueue.topic.name": "dlq.missing"})
        with client.consume("orders", group="workers", protocol="share") as jobs:
            jobs.reject(next(jobs))
        with writer.transaction():
            writer.publish("bills", "k", "v")
            (row,) = eventually(
                "the console has the transaction", lambda: json.loads(cluster.page("n2", "/api/transactions"))["rows"]
            )
            self.assertEqual((row["transaction"], row["state"], row["holds_up"]), ("bills-1", "Ongoing", ["bills-0"]))
            self.certify(days=3.1)
            for name, ahead in (
                ("n1", 1800),
                ("n2", 1800 + 10 * DAY),
                ("n3", 1800),
            ):  # half an hour passes, and n2 goes wrong
                cluster.tell(name, "ahead", ahead)
            cluster.tell("n1", "used", 0.95)
            cluster.tell("n1", "rejects", 1)
            cluster.tell("n3", "computes", 0.7)
            cluster.page("n3", "/healthz")
            kinds = set(ProblemKind) - {"replica", "fitness", "file_system"}  # their alerts were played above
            kinds -= {"growth", "group_memory", "id_window"}  # and so were these
            kinds.remove("share_state")  # it would hold back the dead letters, so its series is added below
            kinds.remove("lost_jobs")  # retention deletes no job
            kinds.remove("oauth")  # the cluster has no identity provider
            kinds.remove("lag")  # it takes 250,000 offsets
            kinds.remove("queue_bound")  # it takes a minute at 10,000 ranges
            kinds.remove("backlog")  # it takes a quarter of an hour
            for kind in kinds:
                eventually(f"a trouble: {kind}", lambda kind=kind: kind in [each["kind"] for each in self.troubles()])
            eventually(
                "one wrong clock",
                lambda: [each["about"] for each in self.troubles() if each["kind"] == "clock"] == ["n2"],
            )
            # Whether the machine's real disk is filling up is not in the test's hands.
            filling = {'nebula_tier_disk_full_seconds{job="nebula",instance="n1"}': f"3600+0x{MINUTES}"}
            filling['nebula_backup_age_seconds{job="nebula",instance="n1"}'] = f"100000+60x{MINUTES}"
            filling['nebula_trouble{job="nebula",instance="n1",kind="share_state",about="jobs"}'] = f"1+0x{MINUTES}"
            filling['nebula_trouble{job="nebula",instance="n1",kind="lost_jobs",about="jobs"}'] = f"1+0x{MINUTES}"
            filling['nebula_trouble{job="nebula",instance="n1",kind="oauth",about="n1"}'] = f"1+0x{MINUTES}"
            filling['nebula_trouble{job="nebula",instance="n1",kind="lag",about="n1"}'] = f"1+0x{MINUTES}"
            filling['nebula_trouble{job="nebula",instance="n1",kind="backlog",about="n1"}'] = f"1+0x{MINUTES}"
            filling['nebula_trouble{job="nebula",instance="n1",kind="queue_bound",about="jobs"}'] = f"1+0x{MINUTES}"
            for name in ("dead_letters", "waiting_retries"):
                filling[f'nebula_group_{name}{{job="nebula",instance="n1",group="failing"}}'] = f"101+0x{MINUTES}"
            # The stall of n3 can move the coordinator, and a new one knows the groups' lag only after its
            # next measurement.
            self.fire(eventually("each kind in one scrape", lambda: self.series_with(kinds)) | filling, [
                "NebulaWrongClock", "NebulaCertificateEnds", "NebulaDiskFillsUp", "NebulaTopicWaitsForRestore",
                "NebulaGroupUnread", "NebulaGroupLag", "NebulaTransactionHangs", "NebulaLongTurns", "NebulaStalls",
                "NebulaDeadLettersBlocked", "NebulaObjectStoreFails", "NebulaTierProblem", "NebulaTierDiskFillsUp",
                "NebulaMirrorProblem", "NebulaPeerRejected", "NebulaSchedulesLate", "NebulaBackupOld",
                "NebulaShareStateUnwritable", "NebulaJobsLost", "NebulaDeadLetters", "NebulaManyRetries",
                "NebulaGroupLagUnknown", "NebulaBacklogGrows", "NebulaOAuthKeysUnavailable", "NebulaQueueBoundReached",
            ])  # fmt: skip
            code, said = eventually("doctor names the group", lambda: self.doctor_with("The group billing"))
        self.assertEqual(code, 10, said)
        for sentence in (
            "The clock of n2 is 10 days ahead of the others.",
            "The certificate of n3 for nebula.example.org expires in 3 days",
            "The disk of n1 (95%) is filling up.",
            "The topic copy accepts no records",
            "The group billing is stalled, with no active consumers",
            "read_committed consumers are blocked in bills-0 at offset 0",
            "The event loop of n3 recently stalled for 0.",
            "observer.Observer.alive",
            "Create or reconfigure the topic dlq.missing",
            "The object store has failed for",
            "so nothing is uploaded",
            "Mirror old: topic orders is not mirrored",
            "reminders has 1 scheduled record past due",
        ):
            self.assertIn(sentence, said)

        cluster.kill("n3", signal.SIGKILL)  # a running node would keep its valid certificate
        self.certify(days=-1)
        cluster.restart("n3")
        eventually("n3 is not ready", lambda: "has expired, so clients reject it" in cluster.page("n3", "/readyz"))
        eventually("n3 knows its topics", lambda: 'topic="orders"' in cluster.page("n3", "/metrics"))
        for name in ("n1", "n2"):
            cluster.kill(name, signal.SIGKILL)
        eventually("nobody leads", lambda: 'without_leader{topic="orders"}' in cluster.page("n3", "/metrics"))
        last = ["NebulaCertificateEnded", "NebulaNodeDown", "NebulaPartitionWithoutLeader"]
        self.fire(self.series(), last, "|".join(last))
        self.assertEqual(self.fired, {name for name, *_ in ALERTS})
