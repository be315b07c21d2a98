"""The warning for a change of topic configs that deletes records. The console and `nebula topic alter` both show it."""

import math
from collections.abc import Iterator, Mapping

from nebula.cluster.config_units import in_words
from nebula.cluster.configs import DEFINITIONS, RETENTION_MS, effective_config
from nebula.records.letters import is_letter_topic

Configs = Mapping[str, str]
GROUP_BYTES = "nebula.retention.group.bytes"


def deletion_warning(
    before: Configs, after: Configs, topic: str = "", keeps_unread: bool = True, expiring: str = "", keyless: str = ""
) -> str | None:
    """Describe the records that the configs `after` delete and `before` keep; None if there are none.
    Both have `RETENTION_MS` and `GROUP_BYTES` only if somebody has set them.

    :param keeps_unread: whether the cluster's default retention keeps unread records. Kafka's does not.
    :param expiring: the records that a retention check would delete now, in words.
    :param keyless: the records without a key, in words.
    """
    names, condition = lowered_limits(before, after), ""
    if keeps_unread and _is_on(after, "nebula.retention.groups") and not {RETENTION_MS, GROUP_BYTES} & after.keys():
        condition = " once every group of the topic has finished them"
        names = [name for name in names if name != RETENTION_MS or not is_letter_topic(topic, after)]
    sentences = [_describe(name, effective_config(after, name), condition) for name in names]
    sentences += _other_deletions(before, after, keyless)
    if sentences and expiring:
        sentences.append(f"Right now, retention would delete {expiring}.")
        sentences += [_when_expired_records_go(after)] if RETENTION_MS in names and not condition else []
    outlook = "Deleted records cannot be recovered"
    if _is_on(before, "remote.storage.enable"):
        outlook += ", except from the bucket during its grace period, with `nebula backup restore --with-deleted`"
    return " ".join([*sentences, f"{outlook}."]) if sentences else None


def lowered_limits(before: Configs, after: Configs) -> list[str]:
    """The limits that delete more records after a change, which may be a change of cleanup.policy."""
    names = [name for name, each in DEFINITIONS.items() if each.deletes and _limit(after, name) < _limit(before, name)]
    if RETENTION_MS not in {*before, *names} and RETENTION_MS in after and _limit(after, RETENTION_MS) < math.inf:
        names.insert(0, RETENTION_MS)  # whatever its value, it deletes unread records, which the default keeps
    # The warning for a topic that becomes compacted covers its tombstones.
    return [name for name in names if name != "delete.retention.ms" or _limit(before, name) < math.inf]


def _limit(configs: Configs, name: str) -> float:
    """A limit in force. Infinite if there is none, or if the cleanup policy ignores it."""
    value, lowest = int(effective_config(configs, name)), 1 if name.endswith(".segments") else 0
    applies = DEFINITIONS[name].deletes in effective_config(configs, "cleanup.policy").lower()
    return value if applies and value >= lowest else math.inf


def _describe(name: str, value: str, condition: str) -> str:
    match name:
        case "retention.ms":
            return f"This deletes records older than {in_words(name, value) or f'{value} ms'}{condition}."
        case "retention.bytes":
            size = in_words(name, value) or f"{value} bytes"
            return f"This deletes the oldest records of each partition that exceeds {size}."
        case "nebula.retention.segments":
            return "This deletes the oldest segments of each partition that exceeds the limit."
        case "min.compaction.lag.ms":
            return "Compaction will delete records whose key has a newer record."
        case "delete.retention.ms":
            return "Compaction will delete tombstones earlier."
    return f"A lower {name} deletes more records."


def _when_expired_records_go(configs: Configs) -> str:
    held = ", unless an active group holds it back" if _protected_bytes(configs) else ""
    return f"A record is deleted once all records of its segment have been stored for that long{held}."


def starts_compaction(before: Configs, after: Configs) -> bool:
    return _limit(after, "min.compaction.lag.ms") < _limit(before, "min.compaction.lag.ms") == math.inf


def tightens_retention(before: Configs, after: Configs) -> bool:
    """Whether retention, as opposed to compaction, deletes more records after a change."""
    is_lowered = any(DEFINITIONS[name].deletes == "delete" for name in lowered_limits(before, after))
    return is_lowered or _holds_back_less(before, after) or _starts_deleting_consumed(before, after)


def _holds_back_less(before: Configs, after: Configs) -> bool:
    old_idle, new_idle = (int(effective_config(each, "nebula.retention.group.idle.ms")) for each in (before, after))
    return _protected_bytes(after) < _protected_bytes(before) or new_idle < old_idle


def _starts_deleting_consumed(before: Configs, after: Configs) -> bool:
    return _is_on(after, "nebula.retention.consumed") and not _is_on(before, "nebula.retention.consumed")


def _other_deletions(before: Configs, after: Configs, keyless: str) -> Iterator[str]:
    if _holds_back_less(before, after):
        yield "This deletes expired records that are kept only because a group has not consumed them."
    if starts_compaction(before, after):
        yield f"It also deletes all records without a key{keyless and f': {keyless}'}."
    if _starts_deleting_consumed(before, after):
        yield "This deletes records as soon as all consumer groups of the topic have consumed them."
    if _is_on(before, "remote.storage.enable") and not _is_on(after, "remote.storage.enable"):
        yield "This deletes the records that are only in the bucket."


def _protected_bytes(configs: Configs) -> float:
    """The bytes that a partition keeps beyond its retention for groups that have not read them."""
    limit = int(effective_config(configs, GROUP_BYTES))
    return 0 if not _is_on(configs, "nebula.retention.groups") else limit if limit >= 0 else math.inf


def _is_on(configs: Configs, name: str) -> bool:
    return effective_config(configs, name).strip().lower() == "true"
