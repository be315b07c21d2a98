"""The configs of the topics that the Celery transport creates. `nebula apply` needs them without Celery."""

HOUR_MS = 3_600_000
BINDINGS, RESULTS, EXCHANGE_PREFIX = "_bindings", "_results", "_exchange."
"""Names within a namespace. All other topics hold queues."""
QUEUE_CONFIGS = {
    "cleanup.policy": "delete",
    "retention.ms": "-1",
    "retention.bytes": "-1",
    "nebula.retention.segments": "-1",
    "nebula.retention.consumed": "true",
}
"""The configs of a task queue's topic. Tasks are kept indefinitely, and deleted when they are finished."""
EXCHANGE_CONFIGS = {
    "cleanup.policy": "delete",
    "retention.ms": str(24 * HOUR_MS),
    "segment.ms": str(HOUR_MS),
    "nebula.retention.consumed": "false",
}
"""The configs of an exchange's topic. The retention of a day is the default of Celery's `result_expires`."""
BINDINGS_CONFIGS = {"cleanup.policy": "compact"}


def celery_configs(name: str) -> dict[str, str]:
    """The configs of a topic, by its name without the namespace."""
    if name == BINDINGS:
        return BINDINGS_CONFIGS
    return EXCHANGE_CONFIGS if name == RESULTS or name.startswith(EXCHANGE_PREFIX) else QUEUE_CONFIGS
