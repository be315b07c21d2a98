"""Resumes the deliveries of scheduled records after a restore or a promotion."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from nebula.cluster.configs import PROMOTION, UNFINISHED
from nebula.errors.words import printable
from nebula.operations.errors import OperationFailed
from nebula.operations.feedback import Feedback
from nebula.records.schedules import schedule_topic

if TYPE_CHECKING:
    from nebula.client import NebulaClient


def resume_deliveries(client: NebulaClient, topic: str, feedback: Feedback) -> None:
    """Reconcile the schedules of one topic. :raises OperationFailed: a restore or a promotion is still in progress."""
    (status,) = client.schedules(topic, limit=0)
    exists = schedule_topic(topic) in client.topics(internal=True)
    if status.state == "paused" or (exists and promotion_state(client, schedule_topic(topic)).startswith(UNFINISHED)):
        raise OperationFailed(f"the schedules of {topic} cannot be reconciled yet: {status.error}")
    reconcile_schedules(client, [topic] if exists else [], feedback)


def promotion_state(client: NebulaClient, topic: str) -> str:
    """Return the topic's config `PROMOTION`, or an empty string if it has none or is mirrored again."""
    configs = client.topic_configs(topic)
    if PROMOTION not in configs or configs["nebula.mirror"].value:
        return ""
    return configs[PROMOTION].value or ""


def reconcile_schedules(
    client: NebulaClient, targets: Sequence[str], feedback: Feedback, earlier_failures: Sequence[str] = ()
) -> None:
    """Reconcile the schedules of these topics with their records.

    :raises OperationFailed: some records may not be delivered exactly once.
    """
    from nebula.backup import schedule_reconciliation

    notes, failures = schedule_reconciliation.reconcile(client, targets)
    for note in notes:
        feedback.note(note)
    if earlier_failures or failures:
        raise OperationFailed(printable(f"not reconciled: {'; '.join([*earlier_failures, *failures])}"))
