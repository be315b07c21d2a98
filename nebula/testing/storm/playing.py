"""Plays one storm in a shelter, and writes what came of it."""

from __future__ import annotations

import json
import logging
import os
from dataclasses import dataclass
from functools import partial

from nebula.testing.storm.shelter import Privileges, sheltered


@dataclass(frozen=True, slots=True)
class Order:
    """The parameters of a requested storm."""

    seed: int
    seconds: float
    directory: str
    faults: tuple[str, ...] | None = None
    """Only these kinds of faults. None: whatever the machine allows."""
    before: str = ""
    """A directory with an earlier version, which some storms begin with."""


def play(order: Order) -> int:
    """Play a storm. The exit code is 0 if no rule was broken. Call it before the process has threads."""
    return sheltered(partial(_play, order))


def known_faults() -> list[str]:
    """The names of all kinds of faults."""
    from nebula.testing.storm.faults import FAULTS

    return list(FAULTS)


def _play(order: Order, privileges: Privileges) -> int:
    from nebula.testing.storm.faults import possible
    from nebula.testing.storm.machines import Machines
    from nebula.testing.storm.plan import drawn
    from nebula.testing.storm.report import lines, summary
    from nebula.testing.storm.storm import Storm

    wanted = order.faults if order.faults is not None else [n for n in known_faults() if order.before or n != "upgrade"]
    allowed = [name for name in possible(privileges, order.before) if name in wanted]
    plan = drawn(order.seed, order.seconds, allowed)
    _print(f"Storm {plan.seed}: {plan.nodes} nodes, {plan.seconds:.0f} s of {', '.join(plan.faults) or 'no faults'}")
    if len(allowed) < len(wanted):
        _print(f"  Left out, because {_lacking(privileges)}: {', '.join(sorted(set(wanted) - set(allowed)))}")
    _print(f"  Writers use {' and '.join(plan.producers)}. Seconds, and what happens:")
    said = os.path.join(order.directory, "clients.log")  # what the client libraries have to say
    logging.basicConfig(filename=said, level=logging.WARNING, format="%(asctime)s %(name)s %(message)s")
    before = order.before if "upgrade" in plan.faults else ""
    with Machines(plan.nodes, order.directory, plan.settings, privileges, plan.images, before) as cluster:
        outcome = Storm(plan, cluster, lambda at, text: _print(f"{at:7.1f}  {text}")).run()
    _print("\n".join(lines(outcome)))
    with open(os.path.join(order.directory, "outcome.json"), "w") as file:
        json.dump(summary(outcome), file)
    return 1 if outcome.violations else 0


def _lacking(privileges: Privileges) -> str:
    """Why some faults cannot be played."""
    if privileges.network:
        return "only root may mount disks (with e2fsprogs)"
    return "this needs Linux's namespaces, iproute2 and nftables, and for disks root"


def _print(text: str) -> None:
    print(text, flush=True)
