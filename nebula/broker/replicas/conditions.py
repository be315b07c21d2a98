"""The conditions that a replica can be in, and their valid combinations. The simulator checks them between events.

    condition   meaning                                                         owner
    stopped     closed, deleted or broken; it takes part in nothing             `replica_manager.py`
    dormant     it gets no ticks                                                `dormancy.py`
    steady      dormant, with a known leader                                    `steady.py`
    unusual     more is pending than appends and commits                        `drain.py`
    short       entries wait in memory for disk space                           `drain.py`
    doubted     it has led, and another node may lead by now                    `confirmation.py`
    attached    the fast path appends, replicates and commits                   `attached_replicas.py`
    readable    the fast path serves its consumers                              `attached_replicas.py`
    stale       the fast path has progress that Python has not taken            `replica_state.py`

Every combination that `RULES` does not exclude is valid.
"""

from collections.abc import Callable
from typing import NamedTuple

from nebula.broker.replicas.attached_replicas import AttachedReplicas
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.model import InvariantBroken


class Conditions(NamedTuple):
    """A replica's conditions, and the facts on which they depend."""

    stopped: bool
    dormant: bool
    steady: bool
    unusual: bool
    short: bool
    doubted: bool
    attached: bool
    readable: bool
    stale: bool
    is_controller: bool
    is_ticked: bool
    has_led: bool
    """Whether the replica leads, or has not reported the loss of its leadership yet."""


RULES: dict[str, Callable[[Conditions], bool]] = {
    "exactly the replicas that are not dormant are ticked": lambda c: c.stopped or c.is_ticked != c.dormant,
    "the controller is never dormant or attached": lambda c: not (c.is_controller and (c.dormant or c.attached)),
    "a short replica is unusual": lambda c: c.unusual or not c.short,
    "only a leader is doubted": lambda c: c.has_led or not c.doubted,
    "an attached replica is neither stopped nor unusual": lambda c: not (c.attached and (c.stopped or c.unusual)),
    "a dormant replica is attached only if it is steady": lambda c: c.steady or not (c.attached and c.dormant),
    "only a leader is readable": lambda c: c.has_led or not c.readable,
    "only an attached replica or a leader is stale": lambda c: c.attached or c.has_led or not c.stale,
}


def conditions_of(replica: Replica, replicas: Replicas, on_fast_path: AttachedReplicas | None) -> Conditions:
    """Read a replica's conditions without taking its progress."""
    return Conditions(
        replica.stopped,
        replica.dormant,
        replica.steady,
        replica.unusual,
        replica.short,
        replica.doubted,
        attached=on_fast_path is not None and replica.group in on_fast_path.attached,
        readable=on_fast_path is not None and replica.group in on_fast_path.readable,
        stale=replica.take_progress is not None,
        is_controller=replica.group == CONTROLLER,
        is_ticked=replica.group in replicas.active,
        has_led=replica.leads or replica.deposed or replica.stopped,
    )


def check_conditions(conditions: Conditions) -> None:
    """:raises InvariantBroken: the combination is not valid."""
    for rule, holds in RULES.items():
        if not holds(conditions):
            raise InvariantBroken(f"{rule}, but this one has {conditions}")
