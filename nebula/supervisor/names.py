"""Names of worker nodes. On machine `n1`, the first is named `n1` and the second `n1.w2`.

So a standalone node can continue as the first worker node, and the names show which nodes fail together.
"""

import re
from collections.abc import Iterable

_NUMBERED_NAME = re.compile(r"(.+)\.w([1-9][0-9]?)")
MAX_WORKERS = 64
"""The maximum number of worker nodes per machine.
They use consecutive ports, and each takes about 70 MB of memory when idle."""


def worker_name(machine: str, number: int) -> str:
    """The name of a machine's worker node `number`, counted from 1."""
    return machine if number == 1 else f"{machine}.w{number}"


def worker_of(node: str) -> tuple[str, int]:
    """The machine and the worker number of a node. A standalone node has number 1."""
    found = _NUMBERED_NAME.fullmatch(node)
    return (found[1], int(found[2])) if found is not None and int(found[2]) > 1 else (node, 1)


def machine_of(node: str) -> str:
    """The machine of a node, which is the node's name without a suffix such as `.w2`."""
    return worker_of(node)[0]


def is_one_machine(nodes: Iterable[str]) -> bool:
    """Whether all these nodes are worker nodes of the same machine, as a single node is."""
    return len({machine_of(node) for node in nodes}) == 1
