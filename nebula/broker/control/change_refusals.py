"""Exceptions for changes that the controller, or a check before it, refuses.

The controller's state machine reports a refused command with an error kind and a message;
`result_or_raise` turns these into an exception.
"""

from typing import Any

from nebula.cluster.configs import BadConfig
from nebula.cluster.topics import BadTopicName
from nebula.model import NebulaError


class ClusterChangeRefused(NebulaError):
    """The cluster cannot be changed as asked. The subclasses say what is wrong."""

    code = "NEB-1101"


class NotCaughtUp(ClusterChangeRefused):
    """This node has not caught up enough to validate the change."""


class TopicNameTaken(ClusterChangeRefused):
    code = "NEB-1104"


class UnknownTopic(ClusterChangeRefused):
    """There is no such topic or partition."""

    code = "NEB-1107"


class DeletionRefused(ClusterChangeRefused):
    """The topic is protected from deletion."""

    code = "NEB-1113"


class PartitionCountRefused(ClusterChangeRefused):
    """A number of partitions that no topic, or not this one, can have."""

    code = "NEB-1105"


class TooManyPartitions(ClusterChangeRefused):
    """The cluster would have more partitions than it may."""

    code = "NEB-1105"


class ReplicaCountRefused(ClusterChangeRefused):
    """A number of replicas that is not possible with these nodes."""

    code = "NEB-1106"


class PlacementRefused(ClusterChangeRefused):
    """Replicas on nodes that cannot have them."""

    code = "NEB-1106"


class NoReassignment(ClusterChangeRefused):
    """There is no reassignment in progress to cancel."""

    code = "NEB-1109"


class UnknownNode(ClusterChangeRefused):
    """There is no such node."""


class ConfigRefused(ClusterChangeRefused):
    """The config change is invalid: an unknown broker, a duplicate name, or a config that cannot be set there."""

    code = "NEB-1108"


class UnknownToken(ClusterChangeRefused):
    """There is no such delegation token any more."""


class TooManyTokens(ClusterChangeRefused):
    """The cluster or the owner has as many delegation tokens as it may."""


class OlderNodes(ClusterChangeRefused):
    """Some nodes may not know yet what this change needs: the level of the cluster is too low."""

    code = "NEB-1111"


KINDS: dict[str, type[NebulaError]] = {
    "InvalidConfig": BadConfig,
    "InvalidCount": ClusterChangeRefused,
    "InvalidPlacement": PlacementRefused,
    "InvalidQuota": ClusterChangeRefused,
    "InvalidTopic": BadTopicName,
    "NoReassignment": NoReassignment,
    "NodeInUse": ClusterChangeRefused,
    "NotFirst": ClusterChangeRefused,
    "OlderNodes": OlderNodes,
    "PartitionsChanged": PartitionCountRefused,
    "TooManyRules": ClusterChangeRefused,
    "TooManyTokens": TooManyTokens,
    "TopicExists": TopicNameTaken,
    "DeletionRefused": DeletionRefused,
    "UnknownBroker": ConfigRefused,
    "UnknownMirror": ClusterChangeRefused,
    "UnknownNode": UnknownNode,
    "UnknownToken": UnknownToken,
    "UnknownTopic": UnknownTopic,
    "UnknownUser": ClusterChangeRefused,
}
"""The exception class for each of the state machine's error kinds."""


def result_or_raise(outcome: Any) -> Any:
    """Return the result of a successful command.

    :raises ClusterChangeRefused: the command was refused. :raises BadConfig, BadTopicName: it had an invalid value or
    name.
    """
    if isinstance(outcome, dict) and outcome.get("error"):
        raise KINDS.get(outcome.get("kind", ""), ClusterChangeRefused)(outcome["error"])
    return outcome
