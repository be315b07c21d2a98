"""The warning for a change of topic configs that deletes records. The console and `nebula topic alter` both show it."""

import math
from collections.abc import Iterator, Mapping

from nebula.cluster.cleaning import RetentionConfig
from nebula.cluster.config_units import in_words
from nebula.cluster.configs import CONSUMED, DEFINITIONS, TOMBSTONE_MS, effective_config

Configs = Mapping[str, str]
GROUP_BYTES = "nebula.retention.group.bytes"


def deletion_warning(before: Configs, after: Configs, expiring: str = "", keyless: str = "") -> str | None:
    """Describe the records that the configs `after` delete and `before` keep; None if there are none.

    :param expiring: the records that a retention check would delete now, in words.
    :param keyless: the records without a key, in words.
    """
    names = lowered_limits(before, after)
    sentences = [_describe(name, effective_config(after, name)) for name in names]
    sentences += _other_deletions(before, after, keyless)
    if sentences and expiring:
        sentences.append(f"Right now, retention would delete {expiring}.")
        sentences += [_when_expired_records_go(after)] if "retention.ms" in names else []
    outlook = "Deleted records cannot be recovered"
    if _is_on(before, "remote.storage.enable"):
        outlook += ", except from the bucket during its grace period, with `nebula backup restore --with-deleted`"
    return " ".join([*sentences, f"{outlook}."]) if sentences else None


def lowered_limits(before: Configs, after: Configs) -> list[str]:
    """The limits that delete more records after a change, which may be a change of cleanup.policy."""
    names = [name for name, each in DEFINITIONS.items() if each.deletes and _limit(after, name) < _limit(before, name)]
    # The warning for a topic that becomes compacted covers its tombstones.
    return [name for name in names if name != TOMBSTONE_MS or not starts_compaction(before, after)]


def _limit(configs: Configs, name: str) -> float:
    """A limit in force. Infinite if there is none, or if the cleanup policy ignores it."""
    value, lowest = int(effective_config(configs, name)), 1 if name.endswith(".segments") else 0
    applies = DEFINITIONS[name].deletes in effective_config(configs, "cleanup.policy").lower()
    return value if applies and value >= lowest else math.inf


def _describe(name: str, value: str) -> str:
    match name:
        case "retention.ms":
            return f"This deletes records older than {in_words(name, value) or f'{value} ms'}."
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
    held = ", unless a group that still reads the topic delays that" if _protected_bytes(configs) else ""
    return f"A record is deleted once all records of its segment have been stored for that long{held}."


def starts_compaction(before: Configs, after: Configs) -> bool:
    return _limit(after, "min.compaction.lag.ms") < _limit(before, "min.compaction.lag.ms") == math.inf


def tightens_retention(before: Configs, after: Configs) -> bool:
    """Whether retention, as opposed to compaction, deletes more records after a change."""
    is_lowered = any(DEFINITIONS[name].deletes == "delete" for name in lowered_limits(before, after))
    return is_lowered or _holds_back_less(before, after) or _starts_deleting_consumed(before, after)


def _holds_back_less(before: Configs, after: Configs) -> bool:
    old_idle, new_idle = (int(effective_config(each, "nebula.retention.group.idle.ms")) for each in (before, after))
    is_less = _protected_bytes(after) < _protected_bytes(before) or new_idle < old_idle
    return is_less and RetentionConfig.of(after).has_limit


def _starts_deleting_consumed(before: Configs, after: Configs) -> bool:
    return consumed_age_ms(after) < consumed_age_ms(before)


def consumed_age_ms(configs: Configs) -> float:
    """The age at which the records that all groups have passed are deleted. Infinite if they stay."""
    policy = RetentionConfig.of(configs)
    return policy.consumed_ms if policy.delete and policy.consumed else math.inf


def _other_deletions(before: Configs, after: Configs, keyless: str) -> Iterator[str]:
    if _holds_back_less(before, after):
        yield "This deletes expired records that are kept only because a group has not consumed them."
    if starts_compaction(before, after):
        yield f"It also deletes all records without a key{keyless and f': {keyless}'}."
    if _starts_deleting_consumed(before, after):
        age = effective_config(after, CONSUMED)
        which = "records" if age in ("true", "0") else f"records older than {in_words(CONSUMED, age) or f'{age} ms'}"
        yield f"This deletes {which} as soon as all groups of the topic have passed them."
    if _is_on(before, "remote.storage.enable") and not _is_on(after, "remote.storage.enable"):
        yield "This deletes the records that are only in the bucket."


def _protected_bytes(configs: Configs) -> float:
    """The bytes that a partition keeps beyond its retention for groups that have not read them."""
    limit = int(effective_config(configs, GROUP_BYTES))
    return 0 if not _is_on(configs, "nebula.retention.groups") else limit if limit >= 0 else math.inf


def _is_on(configs: Configs, name: str) -> bool:
    return effective_config(configs, name).strip().lower() == "true"
