"""Runs a command under the sandbox of a systemd unit, without systemd:
``python -m tests.cli.sandbox UNIT DIRECTORY COMMAND…``.

To be started with ``unshare --mount --propagation private``, so that nobody else sees its mounts. The file system is
read-only but for the directory, the process has no capabilities, and the kernel refuses all system calls that the
unit does not list.
"""

import ctypes
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence

REFUSE, ALLOW = 0x00050001, 0x7FFF0000
"""SCMP_ACT_ERRNO(EPERM) and SCMP_ACT_ALLOW of libseccomp."""
EQUAL = 4
FAMILIES = (1, 2, 10)
"""AF_UNIX, AF_INET, AF_INET6: those of `RestrictAddressFamilies`."""
OPEN = ("/proc", "/dev", "/dev/pts")
"""Mounts that systemd treats in ways of its own."""


class Compare(ctypes.Structure):
    """What an argument of a system call must be."""

    _fields_ = (
        ("argument", ctypes.c_uint),
        ("how", ctypes.c_int),
        ("what", ctypes.c_uint64),
        ("more", ctypes.c_uint64),
    )


def groups() -> dict[str, list[str]]:
    """systemd's names for groups of system calls."""
    found: dict[str, list[str]] = {}
    said = subprocess.run(
        ["systemd-analyze", "syscall-filter", "--no-pager"], capture_output=True, text=True, check=True
    ).stdout
    for line in said.splitlines():
        if line.startswith("@"):
            group = found.setdefault(line.strip(), [])
        elif line.startswith(" ") and not line.strip().startswith("#"):
            group.append(line.strip())
    return found


def calls(known: Mapping[str, Sequence[str]], word: str) -> set[str]:
    """The system calls of a group, or the one of this name."""
    return set().union(*(calls(known, each) for each in known[word])) if word in known else {word}


def allowed(unit: str) -> set[str]:
    """What the unit lets its process call."""
    known = groups()
    found = calls(known, "@default")
    for line in unit.splitlines():
        if line.startswith("SystemCallFilter="):
            words = line.partition("=")[2]
            each = set[str]().union(*(calls(known, word) for word in words.lstrip("~").split()))
            found = found - each if words.startswith("~") else found | each
    return found


def close_off(directory: str) -> None:
    """Make everything read-only but this directory. Only this process and its children see that."""
    subprocess.run(["mount", "--bind", directory, directory], check=True)
    with open("/proc/self/mountinfo") as mounts:
        places = {line.split()[4] for line in mounts} - {directory, *OPEN}
    for place in places:  # `bind`: of this view alone, not of the file system
        subprocess.run(["mount", "-o", "remount,bind,ro", place], check=False, capture_output=True)


def restrict(names: set[str]) -> None:
    """Have the kernel refuse all other system calls to this process and its children."""
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(library.seccomp_init(REFUSE))
    for name in names:
        number = library.seccomp_syscall_resolve_name(name.encode())
        if number >= 0:
            wanted = [Compare(0, EQUAL, family, 0) for family in FAMILIES] if name == "socket" else [None]
            for each in wanted:
                given = (0, None) if each is None else (1, ctypes.byref(each))
                assert library.seccomp_rule_add_array(rules, ALLOW, number, *given) == 0, name
    assert library.seccomp_load(rules) == 0


def main(path: str, directory: str, *command: str) -> None:
    """Become the command."""
    with open(path) as file:
        names = allowed(file.read())
    close_off(directory)
    os.chdir(directory)
    powerless = ["setpriv", "--bounding-set=-all", "--inh-caps=-all", "--no-new-privs"]
    os.execvp("setpriv", [*powerless, sys.executable, "-m", "tests.cli.sandbox", "--within", ",".join(names), *command])


if __name__ == "__main__":
    if sys.argv[1] == "--within":
        restrict(set(sys.argv[2].split(",")))
        os.execv(sys.argv[3], sys.argv[3:])
    main(*sys.argv[1:])
