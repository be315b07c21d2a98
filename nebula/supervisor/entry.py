"""The entry point of a worker node's process, which runs before it starts as an ordinary node."""

import ctypes
import os
import signal
import sys

PR_SET_PDEATHSIG = 1
"""The prctl(2) option that sets the signal which a process gets when its parent exits."""
_is_supervised = False


def is_supervised() -> bool:
    """Whether this process is a worker node whose supervisor listens to its notifications."""
    return _is_supervised


def run(supervisor: int) -> None:
    """Run twistd with the arguments of this process, as a child of process `supervisor`."""
    global _is_supervised
    _is_supervised = True
    os.setpgid(0, 0)  # Ctrl-C on a terminal goes to the supervisor alone, which stops the worker nodes in order
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGTERM), *[ctypes.c_ulong(0)] * 3)
    if os.getppid() != supervisor:  # the supervisor exited before the call of prctl
        sys.exit(0)
    from twisted.scripts.twistd import run as twistd

    twistd()
