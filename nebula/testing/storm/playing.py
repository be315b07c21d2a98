"""Runs one storm in its own namespaces, and writes its outcome."""

import json
import logging
import os
import re
import shutil
from dataclasses import dataclass
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from nebula.errors.extras import install_hint
from nebula.levels import OLDEST_VERSION
from nebula.testing.storm.shelter import Privileges, sheltered


@dataclass(frozen=True, slots=True)
class Order:
    """The parameters of a requested storm."""

    seed: int
    seconds: float
    directory: str
    faults: tuple[str, ...] | None = None
    """Only these kinds of faults. None: whatever the machine allows, except partial failures and link outages."""
    before: str = ""
    """A directory with an earlier version, with which the storm begins."""
    tier_server: str = ""
    """The path of `minio` or `moto_server`. With it, the storm has tiered topics."""
    nodes: int = 4


def play(order: Order) -> int:
    """Play a storm. The exit code is 0 if no rule was broken. Call it before the process has threads."""
    return sheltered(partial(_play, order))


def _is_too_old(directory: str) -> bool:
    """Whether a directory has a release of Nebula whose nodes cannot run beside those of this one."""
    package = Path(directory, "nebula")
    source = "".join(path.read_text() for path in package.glob("__init__.py"))
    version = re.search(r'^__version__ = "(\d+)\.(\d+)', source, re.MULTILINE)
    return version is not None and [*map(int, version.groups())] < [*map(int, OLDEST_VERSION.split(".")[:2])]


def tier_problem(tier_server: str, faults: tuple[str, ...] | None, before: str) -> str:
    """The reason why these options of a storm cannot be combined; empty if they can."""
    from nebula.testing.storm.faults import FAULTS, LINK_OUTAGE, PARTIAL, expanded

    if before and _is_too_old(before):
        return f"A rolling upgrade begins with {OLDEST_VERSION} or later. Give --upgrade-from such a release"
    if before and set(expanded(faults or ())) & set(expanded([PARTIAL])):
        return "An upgrade cannot be combined with partial failures. Remove --upgrade-from, or choose other --faults"
    if before and LINK_OUTAGE in (faults or ()):
        return f"An upgrade cannot be combined with {LINK_OUTAGE}. Remove --upgrade-from, or choose other --faults"
    if not tier_server:
        store_faults = [name for name in faults or () if name in FAULTS and not FAULTS[name].nodes]
        return f"The fault {store_faults[0]} needs an object store. Add --tier-server" if store_faults else ""
    if before:
        return "An upgrade cannot be combined with tiered storage. Remove --upgrade-from or --tier-server"
    if shutil.which(tier_server) is None or not os.path.basename(tier_server).startswith(("minio", "moto")):
        return f"{tier_server} is not the program minio or moto_server. Install one, and pass its path to --tier-server"
    return "" if find_spec("obstore") else f"Tiered storage needs the package obstore. Install it: {install_hint('s3')}"


def known_faults() -> list[str]:
    """The names of all kinds of faults."""
    from nebula.testing.storm.faults import FAULTS, PARTIAL

    return [*FAULTS, PARTIAL]


def _play(order: Order, privileges: Privileges) -> int:
    from nebula.testing.storm.faults import FAULTS, expanded, possible
    from nebula.testing.storm.machines import Machines
    from nebula.testing.storm.plan import drawn
    from nebula.testing.storm.report import lines, summary
    from nebula.testing.storm.storm import Storm

    tiered = bool(order.tier_server)
    default_faults = possible(Privileges(True, True), order.before, tiered)
    wanted = default_faults if order.faults is None else expanded(order.faults)
    if order.before:
        wanted = [*wanted, "upgrade"]
    allowed = [name for name in possible(privileges, order.before, tiered, with_partial=True) if name in wanted]
    plan = drawn(order.seed, order.seconds, allowed, tiered, order.nodes)
    kinds = ", ".join(plan.faults + plan.store_faults) or "no faults"
    _print(f"Storm {plan.seed}: {plan.nodes} nodes, {plan.seconds:.0f} s of {kinds}")
    skipped = sorted(set(wanted) - set(allowed))
    for why, needs_compiler in ((_missing_requirements(privileges), False), ("there is no C compiler", True)):
        if names := [name for name in skipped if FAULTS[name].compiler == needs_compiler]:
            _print(f"  Skipped, because {why}: {', '.join(names)}")
    _print(f"  Writers use {' and '.join(plan.producers)}. Timeline, in seconds:")
    log_path = os.path.join(order.directory, "clients.log")  # the client libraries' log
    logging.basicConfig(filename=log_path, level=logging.WARNING, format="%(asctime)s %(name)s %(message)s")
    with Machines(
        plan.nodes,
        order.directory,
        plan.settings,
        privileges,
        plan.images,
        order.before,
        order.tier_server,
        disk_calls=any(FAULTS[name].compiler for name in plan.faults),
        late_requests="late-request" in plan.faults,
    ) as cluster:
        outcome = Storm(plan, cluster, lambda at, text: _print(f"{at:7.1f}  {text}")).run()
    _print("\n".join(lines(outcome)))
    with open(os.path.join(order.directory, "outcome.json"), "w") as file:
        json.dump(summary(outcome), file)
    return 1 if outcome.violations else 0


def _missing_requirements(privileges: Privileges) -> str:
    """Why some faults cannot be played."""
    if privileges.network:
        return "only root may mount disks (with e2fsprogs)"
    return "this needs Linux's namespaces, iproute2 and nftables, and root for disk faults"


def _print(text: str) -> None:
    print(text, flush=True)
