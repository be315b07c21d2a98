"""Configuration for Prometheus: what to scrape, and the alerting rules."""

from __future__ import annotations

import json
from collections.abc import Sequence

from nebula.errors.words import ABORT_TRANSACTION

SCRAPE = """\
rule_files: ["nebula-alerts*.yml"]  # nebula generate prometheus --alerts > nebula-alerts.yml
scrape_configs:
  - job_name: nebula
    scrape_interval: {interval_s}s
{secured}    static_configs:
      - targets: {targets}
"""


def _health_problem(kind: str) -> str:
    """Return the expression for health problems of one kind,
    with one series per subject however many nodes report it."""
    return f'max by (job, cluster, about) (nebula_trouble{{kind="{kind}"}})'


ALERTS: tuple[tuple[str, str, str, str], ...] = (
    ("NebulaNodeDown", 'up{job="nebula"} == 0', "1m",
     "A node is down or unreachable. A three-node cluster needs two nodes for a quorum."),
    ("NebulaNodeNotReady", "nebula_ready == 0", "5m", "A node is running but not ready. Check its /readyz."),
    ("NebulaNodeUnfit", _health_problem("fitness"), "30s",
     "{{ $labels.about }} is running, but its disk or its network fails. "
     "Run `nebula doctor` for the fault, and stop no other node."),
    ("NebulaPartitionWithoutLeader", "max by (job, cluster, topic) (nebula_partitions_without_leader) > 0", "1m",
     "Partitions of this topic have no leader, and can be neither written nor read. Run `nebula explain TOPIC`."),
    ("NebulaReplicaLags", "max by (job, cluster, group, peer) (nebula_raft_match_lag) > 100000", "10m",
     "A replica is lagging far behind its leader. If another replica fails, the partition may become unavailable."),
    ("NebulaElections", "sum by (job, cluster) (rate(nebula_raft_elections_total[10m])) > 0.1", "10m",
     "Leaders are changing frequently. Check for a slow disk, an overloaded machine or an unreliable network."),
    ("NebulaSlowDisk",
     "histogram_quantile(0.99, sum by (job, cluster, le, instance) (rate(nebula_fsync_seconds_bucket[5m]))) > 0.5",
     "5m",
     "The p99 fsync latency is above 0.5 s, which delays produce requests. Check the disk."),
    ("NebulaDiskFull", "nebula_disk_full == 1", "1m",
     "A disk is full, so the node rejects produce requests for the partitions that it leads. Free disk space."),
    ("NebulaDiskFillsUp", 'nebula_trouble{kind="disk"}', "15m",
     "The disk of {{ $labels.about }} is 90% full, or will be full within 12 hours. Add disk space. "
     "A shorter retention also helps, but deletes records."),
    ("NebulaDataInMemory", 'nebula_trouble{kind="file_system"}', "1m",
     "The data directory of {{ $labels.about }} is on tmpfs or ramfs, so a reboot deletes its records. "
     "Move it to a disk."),
    ("NebulaObjectStoreFails", 'nebula_trouble{kind="store"}', "5m",
     "{{ $labels.about }} cannot use the object store, so records stay on its disk. "
     "`nebula doctor` shows how long the disk will last."),
    ("NebulaTierDiskFillsUp", "nebula_tier_disk_full_seconds < 86400", "5m",
     "The object store fails, and the disk will be full in {{ $value | humanizeDuration }}. "
     "Repair the store, or add disk space."),
    ("NebulaTierProblem", _health_problem("tier"), "5m",
     "Tiered storage has a problem with {{ $labels.about }}, such as a missing or corrupt object. "
     "Run `nebula doctor` for details."),
    ("NebulaBackupOld", "min without (instance) (nebula_backup_age_seconds) > 26 * 3600", "5m",
     "The last complete backup is {{ $value | humanizeDuration }} old. Check the job for `nebula backup create`."),
    ("NebulaPeerRejected", _health_problem("peer"), "1m",
     "{{ $labels.about }} is rejected because it belongs to another cluster, or runs too old a release. "
     "Run `nebula doctor`."),
    ("NebulaWrongClock", _health_problem("clock"), "5m",
     "The clock of {{ $labels.about }} differs from the other nodes' clocks. Correct it and enable NTP. "
     "`nebula doctor` shows the skew."),
    ("NebulaCertificateEnds", 'nebula_trouble{kind="certificate"}', "1m",
     "A certificate of {{ $labels.about }} expires within two weeks. Replace the certificate file; "
     "no restart is needed."),
    ("NebulaCertificateEnded", "nebula_certificate_left_seconds <= 0", "1m",
     "A certificate has expired, so clients reject this node. Replace the certificate file; no restart is needed."),
    ("NebulaTopicWaitsForRestore", _health_problem("restore"), "30m",
     "The topic {{ $labels.about }} accepts no records until its restore is finished. "
     "If `nebula backup restore` has exited, rerun it."),
    ("NebulaMirrorProblem", _health_problem("mirror"), "1m",
     "{{ $labels.about }} is fenced, or its mirror is stopped, far behind or incomplete. `nebula doctor` says why."),
    ("NebulaSchedulesLate", _health_problem("schedule"), "1m",
     "Scheduled records for {{ $labels.about }} are late. `nebula doctor` says why."),
    ("NebulaGroupUnread", _health_problem("group"), "10m",
     "The group {{ $labels.about }} has lag but no active consumers. Start its consumers, or see `nebula doctor`."),
    ("NebulaGroupLagUnknown", _health_problem("lag"), "10m",
     "{{ $labels.about }} does not know the lag of some groups, so their alerts cannot fire. Run `nebula doctor`."),
    ("NebulaTransactionHangs", _health_problem("transaction"), "1m",
     "A hanging transaction is blocking consumers of {{ $labels.about }}. "
     + ABORT_TRANSACTION),
    ("NebulaShareStateUnwritable", _health_problem("share_state"), "1m",
     "Share group {{ $labels.about }} cannot store its acknowledgements. Run `nebula doctor`."),
    ("NebulaDeadLettersBlocked", _health_problem("dead_letter"), "1m",
     "Share group {{ $labels.about }} cannot write to its dead-letter topic, or gives up jobs without one. "
     "Run `nebula doctor`."),
    ("NebulaDeadLetters", "sum by (job, cluster, group) (nebula_group_dead_letters) > 0", "1m",
     "The group {{ $labels.group }} has {{ $value }} dead letters. `nebula explain GROUP` lists their errors."),
    ("NebulaManyRetries", "max by (job, cluster, group) (nebula_group_waiting_retries) > 100", "10m",
     "{{ $value }} jobs of the group {{ $labels.group }} are waiting for a retry. Read the logs of its workers."),
    ("NebulaJobsLost", _health_problem("lost_jobs"), "1m",
     "Retention has deleted unfinished jobs of share group {{ $labels.about }}. Run `nebula doctor`."),
    ("NebulaBacklogGrows", _health_problem("backlog"), "10m",
     "Compaction, retention or other background work of {{ $labels.about }} does not keep up. Run `nebula doctor`."),
    ("NebulaLongTurns", 'nebula_trouble{kind="turn"}', "1m",
     "The event loop of {{ $labels.about }} was busy for over 0.5 s, so it may lose its leaderships. "
     "`nebula doctor` shows the cause."),
    ("NebulaBitRot", "nebula_log_damaged > 0", "5m",
     "A replica is corrupt and has not been repaired yet. Check for a failing disk."),
    ("NebulaStalls", "nebula_reactor_stall_seconds_max > 0.5", "5m",
     "The node stalled for more than 0.5 s, and may lose its leaderships. Check that it has enough CPU and memory."),
    ("NebulaGroupLag", "max by (job, cluster, group, topic) (nebula_group_lag_seconds) > 300", "10m",
     "A consumer group is lagging by more than five minutes. Check its consumers."),
    ("NebulaGroupStalled", "max by (job, cluster, group, topic) (nebula_group_stalled_seconds) > 300", "1m",
     "A consumer group's offset has not moved for five minutes, although records are waiting. "
     "`nebula explain GROUP` names the record."),
)  # fmt: skip
"""(name, expression, how long it must hold before the alert fires, what it means).
Aggregations keep the labels `job` and `cluster`, which tell a cluster from its standby."""
CRITICAL = frozenset((
    "NebulaNodeDown", "NebulaNodeUnfit", "NebulaPartitionWithoutLeader", "NebulaDiskFull", "NebulaTierDiskFillsUp",
    "NebulaDataInMemory", "NebulaCertificateEnded", "NebulaTransactionHangs", "NebulaBitRot",
    "NebulaShareStateUnwritable",
))  # fmt: skip
"""The alerts for which clients fail, or are one fault away from that. The others have the severity `warning`."""
DESCRIPTIONS = {
    "NebulaGroupStalled": "The offset of {{ $labels.group }} in {{ $labels.topic }} has not moved for {{ "
    "humanizeDuration $value }}."
    '{{ range printf "nebula_group_stalled_offset{job=%q,cluster=%q,group=%q,topic=%q}'
    ' and nebula_group_stalled_seconds > 300" $labels.job $labels.cluster'
    " $labels.group $labels.topic | query }}"
    ' In partition {{ .Labels.partition }}, the next record is at offset {{ printf "%.0f" .Value }}.{{ end }}',
}
"""Templates with the figures of some alerts."""


def scrape_config(
    targets: Sequence[str],
    interval_s: int = 15,
    ca: str | None = None,
    login: tuple[str, str] | None = None,
    cluster: str | None = None,
) -> str:
    """A scrape configuration in YAML.

    :param targets: host:port of the nodes' HTTP.
    :param ca: the file with the cluster's certificate, if it is secured.
    :param login: a user's name, and the file with the password.
    :param cluster: the value of the label `cluster`.
    """
    secured = []
    if ca is not None:
        secured += ["scheme: https", f"tls_config: {json.dumps({'ca_file': ca})}"]
    if login is not None:
        secured.append(f"basic_auth: {json.dumps({'username': login[0], 'password_file': login[1]})}")
    lines = "".join(f"    {line}\n" for line in secured)
    labels = f"        labels: {json.dumps({'cluster': cluster})}\n" if cluster else ""
    return SCRAPE.format(interval_s=interval_s, targets=json.dumps(list(targets)), secured=lines) + labels


def alert_rules() -> str:
    """A rule file in YAML."""
    lines = ["groups:", "  - name: nebula", "    rules:"]
    for name, expression, holds, meaning in ALERTS:
        lines += [f"      - alert: {name}", f"        expr: {json.dumps(expression)}", f"        for: {holds}"]
        lines += ["        labels:", f"          severity: {'critical' if name in CRITICAL else 'warning'}"]
        lines += ["        annotations:", f"          summary: {json.dumps(meaning)}"]
        if name in DESCRIPTIONS:
            lines.append(f"          description: {json.dumps(DESCRIPTIONS[name])}")
    return "\n".join(lines) + "\n"
