"""Runs a storm in its own namespaces, so that Linux removes its processes, mounts and network however it ends.

This rests on three namespaces (namespaces(7)). The storm is the first process of its own process namespace, so Linux
kills all its descendants with it. Its mounts and its network belong to it alone, so several storms may use the same
names and addresses.
"""

import ctypes
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from types import FrameType

CLONE_NEWNS, CLONE_NEWUSER, CLONE_NEWPID, CLONE_NEWNET = 0x00020000, 0x10000000, 0x20000000, 0x40000000
"""The flags of unshare(2), from sched.h."""
PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER = 1, 36
"""The operations of prctl(2)."""
NAMESPACES_UNAVAILABLE = 97
"""The exit code of a child that cannot create its namespaces."""
SETUP_COMMANDS = (
    "mount --make-rprivate /", "mount -t proc proc /proc", "mount -t tmpfs tmpfs /run", "ip link set lo up",
    "ip link add try type bridge", "ip link del try", "nft add table bridge try", "nft delete table bridge try",
)  # fmt: skip
"""The commands that set up the namespaces. The last ones only test that networks can be built."""
_libc = ctypes.CDLL(None, use_errno=True)


@dataclass(frozen=True, slots=True)
class Privileges:
    """A storm's privileges on this machine."""

    network: bool = False
    """Whether the storm has its own network, and can give each node a link."""
    mounts: bool = False
    """Whether the storm can mount disk images, which requires root."""


def sheltered(work: Callable[[Privileges], int]) -> int:
    """Run `work` in new namespaces, and return its exit code. Call this before the process has threads.

    If namespaces are unavailable, `work` runs in an ordinary child process.
    """
    for namespaces in (
        CLONE_NEWNS | CLONE_NEWPID | CLONE_NEWNET,
        CLONE_NEWNS | CLONE_NEWPID | CLONE_NEWNET | CLONE_NEWUSER,
        0,
    ):
        code = _wait_for(_fork(lambda namespaces=namespaces: _shelter(work, namespaces)))  # type: ignore[misc]
        if code != NAMESPACES_UNAVAILABLE:
            break
    return code


def _wait_for(child: int) -> int:
    def pass_on(signum: int, _frame: FrameType | None) -> None:
        os.kill(child, signal.SIGKILL)  # the storm dies with it, and all that it made
        raise SystemExit(128 + signum)

    # SIGINT reaches the storm too.
    before = signal.signal(signal.SIGTERM, pass_on), signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    finally:
        signal.signal(signal.SIGTERM, before[0])
        signal.signal(signal.SIGINT, before[1])


def enter_network(path: str) -> None:
    """Move the calling thread into a network namespace. :raises OSError: it is not there, or not allowed."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _call_libc("setns", descriptor, CLONE_NEWNET)
    finally:
        os.close(descriptor)


def die_with_parent(signum: int) -> None:
    """Get a signal when the process that forked this one ends."""
    _call_libc("prctl", PR_SET_PDEATHSIG, signum, 0, 0, 0)


def adopt_orphans() -> None:
    """Make this process the parent of descendants whose own parent has ended.
    The first process of a namespace is that anyway."""
    _call_libc("prctl", PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def _shelter(work: Callable[[Privileges], int], namespaces: int) -> int:
    """Runs between the caller and the storm: it makes the namespaces, and waits."""
    die_with_parent(signal.SIGKILL)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    if namespaces and not _unshare(namespaces):
        return NAMESPACES_UNAVAILABLE

    def begin() -> int:
        die_with_parent(signal.SIGKILL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        if not namespaces:
            adopt_orphans()
        elif not _set_up_namespaces():
            return NAMESPACES_UNAVAILABLE
        has_loop_devices = os.access("/dev/loop-control", os.W_OK) and shutil.which("mkfs.ext4") is not None
        return work(
            Privileges(
                network=namespaces != 0, mounts=namespaces != 0 and not namespaces & CLONE_NEWUSER and has_loop_devices
            )
        )

    storm = _fork(begin)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    return os.waitstatus_to_exitcode(os.waitpid(storm, 0)[1])


def _unshare(namespaces: int) -> bool:
    """Make the namespaces. In a namespace of users this user is root, but may mount no disk."""
    user, group = os.getuid(), os.getgid()
    try:
        _call_libc("unshare", namespaces)
        if namespaces & CLONE_NEWUSER:
            for name, text in (("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1")):
                with open(f"/proc/self/{name}", "w") as file:
                    file.write(text)
    except OSError:
        return False
    return True


def _set_up_namespaces() -> bool:
    """Give the new namespaces their own /proc and their own list of networks, and try whether networks can be built."""
    try:
        for command in SETUP_COMMANDS:
            subprocess.run(command.split(), check=True, capture_output=True, timeout=30)
    except OSError, subprocess.SubprocessError:
        return False
    os.mkdir("/run/netns")
    return True


def _fork(work: Callable[[], int]) -> int:
    """Run `work` in a child process, which ends with its exit code. Returns the child's id."""
    child = os.fork()
    if not child:
        _exit_with(work)
    return child


def _exit_with(work: Callable[[], int]) -> None:
    """End this forked process with the exit code of `work`, and never return to what the parent was doing."""
    code = 1
    try:
        code = work()
    except KeyboardInterrupt:
        code = 130
    except SystemExit as end:
        code = end.code if isinstance(end.code, int) else 1
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        try:
            sys.stdout.flush()
            sys.stderr.flush()
        finally:
            os._exit(code)


def _call_libc(name: str, *arguments: int) -> None:
    """Call a function of the C library. :raises OSError: the call fails."""
    if getattr(_libc, name)(*(ctypes.c_ulong(each) for each in arguments)):
        number = ctypes.get_errno()
        raise OSError(number, f"{name}: {os.strerror(number)}")
