"""Removes from Python what macOS or Windows lacks.
Tests install it as the module sitecustomize, which child processes load too.

It imitates missing names and limits. It does not imitate kqueue, APFS or Winsock.
"""

import ctypes  # noqa: F401
import fcntl
import os
import resource
import select
import selectors
import signal
import socket
import socketserver
import subprocess  # noqa: F401
import sys
import sysconfig
import threading
import time
import urllib.request  # noqa: F401
import uuid  # noqa: F401
from types import ModuleType
from typing import Any

# The standard library chooses its implementations when it is imported, and the imports above keep those of Linux.


def remove(module: ModuleType, *prefixes: str) -> None:
    for name in dir(module):
        if name.startswith(prefixes):
            delattr(module, name)
            if name in getattr(module, "__all__", ()):
                module.__all__.remove(name)


def not_linux() -> None:
    sysconfig.get_config_vars()
    remove(select, "epoll", "EPOLL")
    remove(os, "fdatasync", "posix_fallocate", "posix_fadvise", "sched_getaffinity", "pidfd_open", "O_PATH", "pipe2")
    os.process_cpu_count = os.cpu_count  # as Python defines it without sched_getaffinity
    remove(socket, "TCP_USER_TIMEOUT", "TCP_CONGESTION", "TCP_INFO", "TCP_DEFER_ACCEPT", "SOCK_NONBLOCK")
    remove(signal, "pidfd_send_signal")
    remove(time, "CLOCK_BOOTTIME")
    remove(selectors, "EpollSelector")
    selectors.DefaultSelector = selectors.SelectSelector

    def no_proc(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open" and str(arguments[0]).startswith("/proc/"):
            raise FileNotFoundError(2, "No such file or directory", arguments[0])

    sys.addaudithook(no_proc)


def macos() -> None:
    socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
    remove(socket, "TCP_KEEPIDLE")
    real_bind = socket.socket.bind
    real_setrlimit = resource.setrlimit
    real_lockf = fcntl.lockf
    reservations: dict[int, int] = {}
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]

    def bind(self: socket.socket, address: Any) -> None:
        if isinstance(address, str) and (address.startswith(("\0", "/proc/")) or len(address) > 103):
            raise OSError(f"macOS cannot bind {address!r}")
        real_bind(self, address)

    def setrlimit(limit_kind: int, limits: tuple[int, int]) -> None:
        if limit_kind == resource.RLIMIT_DATA or (limit_kind == resource.RLIMIT_NOFILE and limits[0] > 10_240):
            raise ValueError("current limit exceeds maximum limit")
        real_setrlimit(limit_kind, limits)

    def lockf(descriptor: int, command: int, length: int = 0, start: int = 0) -> None:
        """A locked byte reserves a port number. Tests that run at the same time reserve theirs as Linux does."""
        real_lockf(descriptor, command, length, start)
        if length == 1 and command == fcntl.LOCK_UN:
            os.close(reservations.pop(start))
        elif length == 1:
            with socket.socket(socket.AF_UNIX) as reservation:
                real_bind(reservation, f"\0nebula-ports-{start}")
                reservations[start] = reservation.detach()

    fcntl.lockf = lockf
    real_setrlimit(resource.RLIMIT_NOFILE, (256, hard))
    socket.socket.bind = bind
    resource.setrlimit = setrlimit
    sys.platform = "darwin"


def windows() -> None:
    def missing(_self: socket.socket) -> None:
        raise AttributeError("'socket' object has no attribute 'sendmsg'")

    socket.socket.sendmsg = property(missing)
    threading.TIMEOUT_MAX = 4_294_967.0
    remove(
        os, "pread", "pwrite", "O_CLOEXEC", "O_DIRECTORY", "O_NOFOLLOW", "fchmod", "statvfs", "fork", "register_at_fork"
    )
    remove(signal, "SIGHUP", "SIGKILL", "SIGUSR", "SIGSTOP", "setitimer", "pause")
    remove(socketserver, "ThreadingUnixStreamServer")
    sys.modules.update(dict.fromkeys(["fcntl", "resource", "termios"]))


if __name__ == "sitecustomize":
    not_linux()
    {"macos": macos, "windows": windows}[os.environ["IMITATED_SYSTEM"]]()
