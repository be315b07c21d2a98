"""Configuration for Prometheus: what to scrape, and the alerting rules."""

from __future__ import annotations

import json
from collections.abc import Sequence

SCRAPE = """\
rule_files: ["nebula-alerts*.yml"]  # nebula generate prometheus --alerts > nebula-alerts.yml
scrape_configs:
  - job_name: nebula
    scrape_interval: {interval_s}s
{secured}    static_configs:
      - targets: {targets}
"""

ALERTS: tuple[tuple[str, str, str, str], ...] = (
    ("NebulaNodeDown", 'up{job="nebula"} == 0', "1m", "A node does not answer. A cluster of three needs two."),
    ("NebulaNodeNotReady", "nebula_ready == 0", "5m", "A node runs but is not registered with its cluster."),
    ("NebulaPartitionWithoutLeader", "max by (topic) (nebula_partitions_without_leader) > 0", "1m",
     "Partitions of this topic have no leader: nothing can be published to them. `nebula explain TOPIC` says why."),
    ("NebulaReplicaLags", "max by (group, peer) (nebula_raft_match_lag) > 100000", "10m",
     "A replica stays far behind its leader: if one more replica fails, the partition may stop."),
    ("NebulaElections", "sum(rate(nebula_raft_elections_total[10m])) > 0.1", "10m",
     "Leaders change all the time: look for a slow disk, an overloaded machine or a bad network."),
    ("NebulaSlowDisk",
     'histogram_quantile(0.99, sum by (le, instance) (rate(nebula_fsync_seconds_bucket[5m]))) > 0.5', "5m",
     "One fsync in a hundred takes more than half a second. Every publish waits for the fsyncs of a majority."),
    ("NebulaDiskFull", "nebula_disk_full == 1", "1m",
     "A disk is full: publishes to the partitions that this node leads are refused until there is room."),
    ("NebulaDiskFillsUp", 'nebula_trouble{kind="disk"}', "15m",
     "The disk of {{ $labels.about }} is nine tenths full, or will be full in half a day. Let retention delete more, or add room."),
    ("NebulaWrongClock", 'max by (about) (nebula_trouble{kind="clock"})', "5m",
     "Clocks differ: look at {{ $labels.about }}. Set the wrong one, and turn on NTP. `nebula doctor` says by how much."),
    ("NebulaCertificateEnds", 'nebula_trouble{kind="certificate"}', "1m",
     "A certificate of {{ $labels.about }} ends within two weeks, and clients refuse it then. Replace its file; no restart is needed."),
    ("NebulaCertificateEnded", "nebula_certificate_left_seconds <= 0", "1m",
     "A certificate has ended: clients refuse this node. Replace its file; no restart is needed."),
    ("NebulaTopicWaitsForRestore", 'max by (about) (nebula_trouble{kind="restore"})', "30m",
     "The topic {{ $labels.about }} takes no records until its restore is finished. If `nebula backup restore` ended, type it again."),
    ("NebulaGroupUnread", 'max by (about) (nebula_trouble{kind="group"})', "10m",
     "Nobody reads for the group {{ $labels.about }}, and records wait. Start its consumers, or delete the group."),
    ("NebulaTransactionHangs", 'max by (about) (nebula_trouble{kind="transaction"})', "1m",
     "A transaction hangs, and readers of {{ $labels.about }} wait for it. `nebula txn list` names it, `nebula txn abort` ends it."),
    ("NebulaDeadLettersBlocked", 'max by (about) (nebula_trouble{kind="dead_letter"})', "1m",
     "Share group {{ $labels.about }} cannot write to its dead letter topic. Run `nebula doctor` for the reason."),
    ("NebulaLongTurns", 'nebula_trouble{kind="turn"}', "1m",
     "{{ $labels.about }} computed for half a second and answered nobody: it may lose its leadership. `nebula doctor` says on what."),
    ("NebulaBitRot", "nebula_log_damaged > 0", "5m",
     "Data on a disk is damaged and not repaired yet: look for a failing disk."),
    ("NebulaStalls", "nebula_reactor_stall_seconds_max > 0.5", "5m",
     "The node stood still for more than half a second: it gets too little CPU or memory, and may lose its leadership."),
    ("NebulaGroupLag", "max by (group, topic) (nebula_group_lag_seconds) > 300", "10m",
     "A consumer group is five minutes behind and does not catch up."),
)  # fmt: skip
"""(name, expression, how long it must hold before the alert fires, what it means)."""


def scrape_config(
    targets: Sequence[str], interval_s: int = 15, ca: str | None = None, login: tuple[str, str] | None = None
) -> str:
    """A scrape configuration in YAML.

    :param targets: host:port of the nodes' HTTP.
    :param ca: the file with the cluster's certificate, if it is secured.
    :param login: a user's name, and the file with the password.
    """
    secured = []
    if ca is not None:
        secured += ["scheme: https", f"tls_config: {json.dumps({'ca_file': ca})}"]
    if login is not None:
        secured.append(f"basic_auth: {json.dumps({'username': login[0], 'password_file': login[1]})}")
    lines = "".join(f"    {line}\n" for line in secured)
    return SCRAPE.format(interval_s=interval_s, targets=json.dumps(list(targets)), secured=lines)


def alert_rules() -> str:
    """A rule file in YAML."""
    lines = ["groups:", "  - name: nebula", "    rules:"]
    for name, expression, holds, meaning in ALERTS:
        lines += [f"      - alert: {name}", f"        expr: {json.dumps(expression)}", f"        for: {holds}"]
        lines += ["        annotations:", f"          summary: {json.dumps(meaning)}"]
    return "\n".join(lines) + "\n"
