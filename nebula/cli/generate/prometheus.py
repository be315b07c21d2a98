"""Configuration for Prometheus: what to scrape, and the alerting rules."""

import json
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from nebula.broker.health.problem_kinds import AlertSeverity, ProblemKind

SCRAPE = """\
rule_files: ["nebula-alerts*.yml"]  # nebula generate prometheus --alerts > nebula-alerts.yml
scrape_configs:
  - job_name: nebula
    scrape_interval: {interval_s}s
{secured}    static_configs:
      - targets: {targets}
"""


class AlertRule(NamedTuple):
    name: str
    expression: str
    """Aggregations keep the labels `job` and `cluster`, which tell a cluster from its standby."""
    duration: str
    severity: AlertSeverity
    summary: str


METRIC_ALERTS: dict[ProblemKind | None, list[AlertRule]] = {
    None: [
        AlertRule(
            "NebulaNodeDown",
            'up{job="nebula"} == 0',
            "1m",
            "critical",
            "A node is down or unreachable. A three-node cluster needs two nodes for a quorum.",
        ),
        AlertRule(
            "NebulaNodeNotReady",
            "nebula_ready == 0",
            "5m",
            "warning",
            "A node is running but not ready. Check its /readyz.",
        ),
    ],
    ProblemKind.FITNESS: [
        AlertRule(
            "NebulaPartitionWithoutLeader",
            "max by (job, cluster, topic) (nebula_partitions_without_leader) > 0",
            "1m",
            "critical",
            "Partitions of this topic have no leader, and can be neither written nor read. Run `nebula explain TOPIC`.",
        ),
        AlertRule(
            "NebulaReplicaLags",
            "max by (job, cluster, group, peer) (nebula_raft_match_lag) > 100000",
            "10m",
            "warning",
            "A replica is lagging far behind its leader. "
            "If another replica fails, the partition may become unavailable.",
        ),
        AlertRule(
            "NebulaElections",
            "sum by (job, cluster) (rate(nebula_raft_elections_total[10m])) > 0.1",
            "10m",
            "warning",
            "Leaders are changing frequently. Check for a slow disk, an overloaded machine or an unreliable network.",
        ),
        AlertRule(
            "NebulaSlowDisk",
            "histogram_quantile(0.99, "
            "sum by (job, cluster, le, instance) (rate(nebula_fsync_seconds_bucket[5m]))) > 0.5",
            "5m",
            "warning",
            "The p99 fsync latency is above 0.5 s, which delays produce requests. Check the disk.",
        ),
        AlertRule(
            "NebulaDiskFull",
            "nebula_disk_full == 1",
            "1m",
            "critical",
            "A disk is full, so the node rejects produce requests for the partitions that it leads. Free disk space.",
        ),
    ],
    ProblemKind.STORE: [
        AlertRule(
            "NebulaTierDiskFillsUp",
            "nebula_tier_disk_full_seconds < 86400",
            "5m",
            "critical",
            "The object store fails, and the disk will be full in {{ $value | humanizeDuration }}. "
            "Repair the store, or add disk space.",
        ),
    ],
    ProblemKind.TIER: [
        AlertRule(
            "NebulaBackupOld",
            "min without (instance) (nebula_backup_age_seconds) > 26 * 3600",
            "5m",
            "warning",
            "The last complete backup is {{ $value | humanizeDuration }} old. "
            "Check the job for `nebula backup create`.",
        ),
    ],
    ProblemKind.CERTIFICATE: [
        AlertRule(
            "NebulaCertificateEnded",
            "nebula_certificate_left_seconds <= 0",
            "1m",
            "critical",
            "A certificate has expired, so clients reject this node. "
            "Replace the certificate file; no restart is needed.",
        ),
    ],
    ProblemKind.DEAD_LETTER: [
        AlertRule(
            "NebulaDeadLetters",
            "sum by (job, cluster, group) (nebula_group_dead_letters) > 0",
            "1m",
            "warning",
            "The group {{ $labels.group }} has {{ $value }} dead letters. `nebula explain GROUP` lists their errors.",
        ),
        AlertRule(
            "NebulaManyRetries",
            "max by (job, cluster, group) (nebula_group_waiting_retries) > 100",
            "10m",
            "warning",
            "{{ $value }} jobs of the group {{ $labels.group }} are waiting for a retry. Read the logs of its workers.",
        ),
    ],
    ProblemKind.TURN: [
        AlertRule(
            "NebulaBitRot",
            "nebula_log_damaged > 0",
            "5m",
            "critical",
            "A replica is corrupt and has not been repaired yet. Check for a failing disk.",
        ),
        AlertRule(
            "NebulaStalls",
            "nebula_reactor_stall_seconds_max > 0.5",
            "5m",
            "warning",
            "The node stalled for more than 0.5 s, and may lose its leaderships. "
            "Check that it has enough CPU and memory.",
        ),
        AlertRule(
            "NebulaGroupLag",
            "max by (job, cluster, group, topic) (nebula_group_lag_seconds) > 300",
            "10m",
            "warning",
            "A consumer group is lagging by more than five minutes. Check its consumers.",
        ),
        AlertRule(
            "NebulaGroupStalled",
            "max by (job, cluster, group, topic) (nebula_group_stalled_seconds) > 300",
            "1m",
            "warning",
            "A consumer group's offset has not moved for five minutes, although records are waiting. "
            "`nebula explain GROUP` names the record.",
        ),
    ],
}
"""The alerts on other metrics than `nebula_trouble`. In the rule file, each list follows the alert of its key."""


def _all_alerts() -> Iterator[AlertRule]:
    yield from METRIC_ALERTS[None]
    for kind in ProblemKind:
        if alert := kind.definition.alert:
            series = f'nebula_trouble{{kind="{kind}"}}'
            expression = series if alert.per_node else f"max by (job, cluster, about) ({series})"
            yield AlertRule(alert.name, expression, alert.duration, alert.severity, alert.summary)
        yield from METRIC_ALERTS.get(kind, ())


ALERTS = tuple(_all_alerts())
DESCRIPTIONS = {
    "NebulaGroupStalled": "The offset of {{ $labels.group }} in {{ $labels.topic }} has not moved for {{ "
    "humanizeDuration $value }}."
    '{{ range printf "nebula_group_stalled_offset{job=%q,cluster=%q,group=%q,topic=%q}'
    ' and nebula_group_stalled_seconds > 300" $labels.job $labels.cluster'
    " $labels.group $labels.topic | query }}"
    ' In partition {{ .Labels.partition }}, the next record is at offset {{ printf "%.0f" .Value }}.{{ end }}',
    "NebulaDiskWillFill": '{{ range printf "nebula_disk_full_seconds{job=%q,instance=%q}" $labels.job $labels.instance'
    " | query }}It will be full in {{ .Value | humanizeDuration }}.{{ end }}"
    '{{ range printf "topk(3, nebula_topic_growth_bytes_per_day{job=%q,instance=%q})" $labels.job $labels.instance'
    " | query }} The topic {{ .Labels.topic }} grows by {{ .Value | humanize1024 }}B a day;"
    " `nebula topic alter {{ .Labels.topic }} -c retention.ms=AGE` limits it.{{ end }}",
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
    for name, expression, duration, severity, summary in ALERTS:
        lines += [f"      - alert: {name}", f"        expr: {json.dumps(expression)}", f"        for: {duration}"]
        lines += ["        labels:", f"          severity: {severity}"]
        lines += ["        annotations:", f"          summary: {json.dumps(summary)}"]
        if name in DESCRIPTIONS:
            lines.append(f"          description: {json.dumps(DESCRIPTIONS[name])}")
    return "\n".join(lines) + "\n"
