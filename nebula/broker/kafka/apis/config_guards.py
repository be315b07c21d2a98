"""Keeps Kafka's tools from changing what they do not know.

Such tools read a topic's configs, and write them back. Many also delete each config that their form or file lacks.

Rules:

1. The configs in which the nodes keep their state are described only to Nebula's own client.
2. Another client cannot delete that state, or a protection. It lifts a protection by setting it to false.
3. The legacy AlterConfigs, which replaces all configs, keeps every config of Nebula that it does not name.
4. A config that only marks a state is not stored with its default, so writing a description back changes nothing.
"""

from collections.abc import Mapping

from nebula.broker.control.change_refusals import ConfigRefused
from nebula.broker.kafka.connection import Caller
from nebula.cluster.commands import EditConfigs
from nebula.cluster.config_edits import Edit
from nebula.cluster.configs import DEFINITIONS, DELETION_PROTECTION, SET_BY_NEBULA
from nebula.cluster.group_configs import LETTERS_COPY
from nebula.records.retries import GROUP_CONFIG

NODE_STATE = SET_BY_NEBULA | {GROUP_CONFIG}
UNSET_VALUES = {name: DEFINITIONS[name].default for name in NODE_STATE} | {LETTERS_COPY.name: LETTERS_COPY.default}
"""The values of rule 4."""


def knows_nebula(caller: Caller) -> bool:
    """Whether a request comes from Nebula's own client, which includes the commands and the console."""
    return caller.connection.software == "nebula"


def without_unset[ValueT: str | None](configs: Mapping[str, ValueT]) -> dict[str, ValueT]:
    """The configs for a new topic, by rule 4."""
    return {name: value for name, value in configs.items() if (name, value) not in UNSET_VALUES.items()}


def guarded_edits(edit: EditConfigs, current: Mapping[str, str], is_own_client: bool) -> tuple[Edit, ...]:
    """The edits that are made for a request.

    :raises ConfigRefused: it asks for nothing but deletions that rule 2 forbids.
    """
    guarded = () if is_own_client else current.keys() & {*NODE_STATE, DELETION_PROTECTION}
    allowed = [(name, verb, value) for name, verb, value in edit.edits if verb != "delete" or name not in guarded]
    if edit.edits and not allowed:
        name = edit.edits[0][0]
        advice = "Set it to false" if name == DELETION_PROTECTION else "The nodes maintain it"
        raise ConfigRefused(f"Kafka's tools cannot delete {name}. {advice}.")
    kept = current.items() if edit.replace else ()
    edits = [*((name, "set", value) for name, value in kept if name.startswith("nebula.") and value), *allowed]
    return tuple(
        (name, "delete", None) if verb == "set" and (name, value) in UNSET_VALUES.items() else (name, verb, value)
        for name, verb, value in edits
    )
