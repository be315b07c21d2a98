"""The kinds of health problems. The verdict, `nebula doctor`, the alerts and the manual are derived from this table."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Literal

from nebula.errors.words import ABORT_TRANSACTION

AlertSeverity = Literal["critical", "warning"]
"""An alert is critical if clients fail, or are one fault away from that."""


@dataclass(frozen=True)
class ProblemAlert:
    """The Prometheus alert for a kind of problem."""

    name: str
    duration: str
    """The time for which the problem must last before the alert fires."""
    severity: AlertSeverity
    summary: str
    per_node: bool = False
    """Whether each reporting node has an alert of its own. Otherwise there is one for each subject."""


@dataclass(frozen=True)
class ProblemDefinition:
    name: str
    """The field `kind` in reports, and that label of the metric `nebula_trouble`."""
    condition: str
    """The description in `docs/monitoring.md`."""
    alert: ProblemAlert | None
    affects_status: bool = True
    """Whether such a problem changes the cluster's status, and so the exit status of `nebula doctor`."""
    fails_clients: bool = False
    """Whether every such problem has the status `bad`. Otherwise its check decides."""


class ProblemKind(StrEnum):
    """Each member equals its name in reports."""

    definition: ProblemDefinition

    def __new__(cls, definition: ProblemDefinition) -> ProblemKind:
        member = str.__new__(cls, definition.name)
        member._value_, member.definition = definition.name, definition
        return member

    FITNESS = ProblemDefinition(
        "fitness",
        "A node fails a [fitness check](reliability.md#partial-failures)",
        ProblemAlert(
            "NebulaNodeUnfit",
            "30s",
            "critical",
            "{{ $labels.about }} is running, but its disk or its network fails. "
            "Run `nebula doctor` for the fault, and stop no other node.",
        ),
    )
    DISK = ProblemDefinition(
        "disk",
        "A disk is 90% full, or will be full within 12 hours",
        ProblemAlert(
            "NebulaDiskFillsUp",
            "15m",
            "warning",
            "The disk of {{ $labels.about }} is 90% full, or will be full within 12 hours. Add disk space. "
            "A shorter retention also helps, but deletes records.",
            per_node=True,
        ),
    )
    FILE_SYSTEM = ProblemDefinition(
        "file_system",
        "A data directory is on tmpfs or ramfs",
        ProblemAlert(
            "NebulaDataInMemory",
            "1m",
            "critical",
            "The data directory of {{ $labels.about }} is on tmpfs or ramfs, so a reboot deletes its records. "
            "Move it to a disk.",
            per_node=True,
        ),
        affects_status=False,
    )
    STORE = ProblemDefinition(
        "store",
        "The object store fails",
        ProblemAlert(
            "NebulaObjectStoreFails",
            "5m",
            "warning",
            "{{ $labels.about }} cannot use the object store, so records stay on its disk. "
            "`nebula doctor` shows how long the disk will last.",
            per_node=True,
        ),
        fails_clients=True,
    )
    TIER = ProblemDefinition(
        "tier",
        "A partition's [tiered storage](tiered-storage.md) fails",
        ProblemAlert(
            "NebulaTierProblem",
            "5m",
            "warning",
            "Tiered storage has a problem with {{ $labels.about }}, such as a missing or corrupt object. "
            "Run `nebula doctor` for details.",
        ),
    )
    PEER = ProblemDefinition(
        "peer",
        "A member has another cluster's data, or too old a release",
        ProblemAlert(
            "NebulaPeerRejected",
            "1m",
            "warning",
            "{{ $labels.about }} is rejected because it belongs to another cluster, or runs too old a release. "
            "Run `nebula doctor`.",
        ),
    )
    CLOCK = ProblemDefinition(
        "clock",
        "A clock differs from the majority's by 5 s",
        ProblemAlert(
            "NebulaWrongClock",
            "5m",
            "warning",
            "The clock of {{ $labels.about }} differs from the other nodes' clocks. Correct it and enable NTP. "
            "`nebula doctor` shows the skew.",
        ),
    )
    CERTIFICATE = ProblemDefinition(
        "certificate",
        "A certificate that you supplied expires within 14 days",
        ProblemAlert(
            "NebulaCertificateEnds",
            "1m",
            "warning",
            "A certificate of {{ $labels.about }} expires within two weeks. "
            "Replace the certificate file; no restart is needed.",
            per_node=True,
        ),
    )
    OAUTH = ProblemDefinition(
        "oauth",
        "A node cannot fetch the identity provider's keys",
        ProblemAlert(
            "NebulaOAuthKeysUnavailable",
            "5m",
            "warning",
            "{{ $labels.about }} cannot fetch the identity provider's keys, so it cannot verify new ones. "
            "Run `nebula doctor` for the cause.",
            per_node=True,
        ),
    )
    RESTORE = ProblemDefinition(
        "restore",
        "A topic is waiting for its restore to finish",
        ProblemAlert(
            "NebulaTopicWaitsForRestore",
            "30m",
            "warning",
            "The topic {{ $labels.about }} accepts no records until its restore is finished. "
            "If `nebula backup restore` has exited, rerun it.",
        ),
    )
    MIRROR = ProblemDefinition(
        "mirror",
        "A [mirror](mirroring.md) needs attention",
        ProblemAlert(
            "NebulaMirrorProblem",
            "1m",
            "warning",
            "{{ $labels.about }} is fenced, or its mirror is stopped, far behind or incomplete. "
            "`nebula doctor` says why.",
        ),
    )
    SCHEDULE = ProblemDefinition(
        "schedule",
        "[Scheduled records](schedules.md) are late",
        ProblemAlert(
            "NebulaSchedulesLate",
            "1m",
            "warning",
            "Scheduled records for {{ $labels.about }} are late. `nebula doctor` says why.",
        ),
    )
    GROUP = ProblemDefinition(
        "group",
        "A group has unread records, and has consumed nothing for 5 minutes",
        ProblemAlert(
            "NebulaGroupUnread",
            "10m",
            "warning",
            "The group {{ $labels.about }} has lag but no active consumers. "
            "Start its consumers, or see `nebula doctor`.",
        ),
        affects_status=False,
    )
    LAG = ProblemDefinition(
        "lag",
        "A node does not know the lag of some groups",
        ProblemAlert(
            "NebulaGroupLagUnknown",
            "10m",
            "warning",
            "{{ $labels.about }} does not know the lag of some groups, so their alerts cannot fire. "
            "Run `nebula doctor`.",
        ),
        affects_status=False,
    )
    TRANSACTION = ProblemDefinition(
        "transaction",
        "An open transaction has blocked consumers for 20 minutes",
        ProblemAlert(
            "NebulaTransactionHangs",
            "1m",
            "critical",
            "A hanging transaction is blocking consumers of {{ $labels.about }}. " + ABORT_TRANSACTION,
        ),
    )
    SHARE_STATE = ProblemDefinition(
        "share_state",
        "A share group has been unable to store a partition's acknowledgements for 15 s, "
        "or gets no new partitions because of the [memory limit](limits.md) for their states",
        ProblemAlert(
            "NebulaShareStateUnwritable",
            "1m",
            "critical",
            "Share group {{ $labels.about }} cannot store the state of its partitions. Run `nebula doctor`.",
        ),
        fails_clients=True,
    )
    QUEUE_BOUND = ProblemDefinition(
        "queue_bound",
        "A [bound](tenants.md#how-far-the-broker-looks-ahead) has kept keys of a queue from their turns for a minute",
        ProblemAlert(
            "NebulaQueueBoundReached",
            "10m",
            "warning",
            "Some keys of the queue {{ $labels.about }} wait behind the jobs of others. Run `nebula doctor`.",
        ),
        affects_status=False,
    )
    DEAD_LETTER = ProblemDefinition(
        "dead_letter",
        "A share group cannot write dead letters, or (with status 0) has given up jobs without one",
        ProblemAlert(
            "NebulaDeadLettersBlocked",
            "1m",
            "warning",
            "Share group {{ $labels.about }} cannot write to its dead-letter topic, or gives up jobs without one. "
            "Run `nebula doctor`.",
        ),
    )
    LOST_JOBS = ProblemDefinition(
        "lost_jobs",
        "[Retention](retention.md) has deleted unfinished jobs of a share group",
        ProblemAlert(
            "NebulaJobsLost",
            "1m",
            "warning",
            "Retention has deleted unfinished jobs of share group {{ $labels.about }}. Run `nebula doctor`.",
        ),
        affects_status=False,
    )
    GROWTH = ProblemDefinition(
        "growth",
        "A disk [will be full](retention.md#see-what-will-happen) within 30 days, because topics grow",
        ProblemAlert(
            "NebulaDiskWillFill",
            "60m",
            "warning",
            "The disk of {{ $labels.about }} will be full within 30 days. "
            "`nebula doctor` names the topics that grow, and a command for each.",
            per_node=True,
        ),
        affects_status=False,
    )
    ID_WINDOW = ProblemDefinition(
        "id_window",
        "A partition forgets [IDs](events.md#the-window) early, or a node lacks memory for them",
        ProblemAlert(
            "NebulaIdWindowShort",
            "10m",
            "warning",
            "{{ $labels.about }} cannot keep the IDs of its whole window. Run `nebula doctor`.",
        ),
        affects_status=False,
    )
    GROUP_MEMORY = ProblemDefinition(
        "group_memory",
        "A node's groups use half of their [memory limit](groups.md#offset-expiration)",
        ProblemAlert(
            "NebulaManyGroups",
            "10m",
            "warning",
            "The groups on {{ $labels.about }} use much memory, and it may have to refuse new ones. "
            "Run `nebula doctor`.",
        ),
        affects_status=False,
    )
    BACKLOG = ProblemDefinition(
        "backlog",
        "[Background work](#background-work) does not keep up",
        ProblemAlert(
            "NebulaBacklogGrows",
            "10m",
            "warning",
            "Compaction, retention or other background work of {{ $labels.about }} does not keep up. "
            "Run `nebula doctor`.",
        ),
        affects_status=False,
    )
    TURN = ProblemDefinition(
        "turn",
        "An event loop stalled for 0.5 s",
        ProblemAlert(
            "NebulaLongTurns",
            "1m",
            "warning",
            "The event loop of {{ $labels.about }} was busy for over 0.5 s, so it may lose its leaderships. "
            "`nebula doctor` shows the cause.",
            per_node=True,
        ),
        affects_status=False,
    )
    REPLICA = ProblemDefinition(
        "replica",
        "A replica is [corrupt](recovery.md#data-corruption), unreadable or closed",
        alert=None,  # NebulaBitRot and NebulaPartitionWithoutLeader use other metrics
    )


PROBLEM_DEFINITIONS = {str(kind): kind.definition for kind in ProblemKind}
"""The definitions by name. A node of a later release may report other kinds."""
