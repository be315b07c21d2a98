"""Features: what ApiVersions says of them, and UpdateFeatures (KIP-584).

Nebula's own feature is `nebula.level`, and only that has several levels. Kafka's stand where Kafka 4.3 has them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from nebula.levels import CONSUMER_PROTOCOL, FIRST, NEWEST, SHARE_GROUPS, THIRD
from nebula.model import NebulaError
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.broker.kafka.broker import Caller, KafkaBroker
    from nebula.wire.bodies.core import ApiVersionsAnswer
    from nebula.wire.bodies.describe import UpdateFeaturesAnswer, UpdateFeaturesRequest

LEVEL = "nebula.level"
"""Which releases of Nebula work together in this cluster (`nebula.levels`)."""
KAFKA_FEATURES = {
    "metadata.version": (30, FIRST),  # clients and tools read a broker's age from it
    "transaction.version": (2, THIRD),  # Java's producer gets a new epoch with each transaction (KIP-890)
    "group.version": (1, CONSUMER_PROTOCOL),  # KIP-848
    "share.version": (1, SHARE_GROUPS),  # KIP-932
    "streams.version": (1, CONSUMER_PROTOCOL),  # KIP-1071
    "kraft.version": (
        1,
        FIRST,
    ),  # these two mean nothing here, and `kafka-features upgrade --release-version` names them
    "eligible.leader.replicas.version": (1, FIRST),
}
"""Name -> its one level, and the level of Nebula at which all nodes know it."""
SUPPORTED = {LEVEL: (FIRST, NEWEST)} | {name: (level, level) for name, (level, _since) in KAFKA_FEATURES.items()}
"""Name -> lowest and highest level."""


def _finalized(broker: KafkaBroker) -> dict[str, int]:
    known = {name: level for name, (level, since) in KAFKA_FEATURES.items() if broker.cluster.finalized(since)}
    return {LEVEL: broker.cluster.state.level, **known}


def features(broker: KafkaBroker, version: int) -> ApiVersionsAnswer:
    """The tagged fields of ApiVersions; none before the cluster has a state to be of."""
    controller = broker.cluster.controller
    if version < 3 or controller is None:
        return {}
    return {
        "supported_features": [
            {"name": name, "min_version": low, "max_version": high} for name, (low, high) in SUPPORTED.items()
        ],
        "finalized_features": [
            {"name": name, "min_version_level": level, "max_version_level": level}
            for name, level in _finalized(broker).items()
        ],
        "finalized_features_epoch": controller.applied,
    }


def update_features(
    broker: KafkaBroker, body: UpdateFeaturesRequest, version: int, caller: Caller
) -> Deferred[UpdateFeaturesAnswer]:
    """The call."""
    return Deferred.fromCoroutine(_update(broker, body))


async def _update(broker: KafkaBroker, body: UpdateFeaturesRequest) -> UpdateFeaturesAnswer:
    """Only Nebula's own feature has several levels. All updates are carried out, or none."""
    wanted = {update["feature"]: update["max_version_level"] for update in body["feature_updates"]}
    refusal = next(filter(None, (_refusal(broker, name, level) for name, level in wanted.items())), None)
    if refusal is None and LEVEL in wanted and not body.get("validate_only"):
        try:
            await broker.level.finalize(wanted[LEVEL])
        except NebulaError as refused:
            refusal = str(refused)
    if refusal is not None:
        text = f"The update failed for all features since the following feature had an error: {refusal}"
        return {"error_code": errors.INVALID_UPDATE_VERSION, "error_message": text, "results": []}
    return {
        "throttle_time_ms": 0, "error_code": 0, "error_message": None,
        "results": [{"feature": update["feature"], "error_code": 0} for update in body["feature_updates"]],
    }  # fmt: skip


def _refusal(broker: KafkaBroker, name: str, level: int) -> str | None:
    text = f"Invalid update version {level} for feature {name}."
    if name not in SUPPORTED:
        return f"{text} This cluster does not support this feature."
    low, high = SUPPORTED[name]
    if not low <= level <= high:
        return f"{text} This cluster only supports versions {low}-{high}"
    return None if name in _finalized(broker) else f"{text} It comes with the cluster's next level: nebula upgrade"
