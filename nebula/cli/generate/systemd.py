"""A systemd unit for one node: with readiness, a watchdog, and no access to what the node does not need."""

import posixpath
import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise

from nebula.broker.process.supervisor import STOP_S, WATCHDOG_S
from nebula.broker.settings import load_settings
from nebula.model import StartRefused

PLAIN = re.compile(r"[A-Za-z0-9_@%+=:,./-]+")
HOMES = ("/home/", "/root/", "/run/user/")
"""The paths that systemd's ProtectHome hides."""

UNIT = """\
[Unit]
Description=Nebula node {node}
After=network-online.target
Wants=network-online.target

[Service]
Type=notify
NotifyAccess=main
ExecStart={command}
{reload}User={user}
{state}WorkingDirectory={directory}
# On its first start, a node is ready only after it has reached all --peers, so startup has no timeout.
TimeoutStartSec=infinity
TimeoutStopSec={stop}
WatchdogSec={watchdog}
Restart=on-failure
RestartSec=1
# Exit status 1 means an invalid setting, port or directory, which a restart would not fix. A missing address has status 75.
RestartPreventExitStatus=1
KillMode=mixed
LimitNOFILE=65536
OOMScoreAdjust=-500
UMask=0077
NoNewPrivileges=yes
ProtectSystem=strict
ReadWritePaths={writable}
ProtectHome={home}
PrivateTmp=yes
PrivateDevices=yes
ProtectKernelTunables=yes
ProtectKernelModules=yes
ProtectControlGroups=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
RestrictSUIDSGID=yes
RestrictNamespaces=yes
RestrictRealtime=yes
LockPersonality=yes
ProtectClock=yes
ProtectHostname=yes
ProtectKernelLogs=yes
CapabilityBoundingSet=
SystemCallArchitectures=native
SystemCallFilter=@system-service mincore
SystemCallFilter=~@privileged @resources
SystemCallErrorNumber=EPERM
# MemoryDenyWriteExecute is not set, because TLS needs callbacks that are generated at run time.

[Install]
WantedBy=multi-user.target
"""  # noqa: E501


def unit(node: str, arguments: Sequence[str], *, twistd: str, user: str, directory: str, workers: int = 1) -> str:
    """The unit's text.

    :param arguments: more arguments of `twistd nebula`, besides --id and --data-dir.
    :param twistd: absolute path of the program.
    :param workers: how many nodes the machine runs as one.
        They stop one at a time, and `systemctl reload` restarts them so.
    :param directory: absolute path of the data directory.
        Below /var/lib systemd creates it; elsewhere it must exist and belong to `user`.
    :raises ValueError: a text holds something that a unit cannot express (a newline), or a path is not absolute.
    """
    audit_folders = _audit_folders(node, arguments, directory)
    for text in (node, user, twistd, directory, *arguments, *audit_folders):
        if not text.isprintable():
            raise ValueError(f"{text!r} cannot be used in a systemd unit")
    for name in (node, user):
        if name.endswith("\\"):
            raise ValueError(f"{name!r} ends with a backslash, which would join two lines of a systemd unit")
    for path in (twistd, directory):
        if not path.startswith("/"):
            raise ValueError(f"systemd needs absolute paths, not {path!r}")
    words = [twistd, "-n", "--pidfile=", "nebula", "--id", node, "--data-dir", directory]
    words += [*(("--workers", str(workers)) if workers > 1 else ()), *arguments]
    homely = any(word.startswith(HOMES) for word in (*words, *(f"{each}/" for each in audit_folders)))
    ours = directory.startswith("/var/lib/") and PLAIN.fullmatch(directory) and ":" not in directory
    # WorkingDirectory has no quoting. The slash protects a final backslash or space.
    working = directory + "/" if directory.endswith(("\\", " ")) else directory
    folder = directory.removeprefix("/var/lib/").replace("%", "%%")
    state = f"StateDirectory={folder}\nStateDirectoryMode=0700\n" if ours else ""
    return UNIT.format(
        node=node.replace("%", "%%"),
        command=" ".join(map(quoted, words)),
        stop=STOP_S * workers,
        watchdog=WATCHDOG_S,
        user=user.replace("%", "%%"),
        directory=working.replace("%", "%%"),
        home="read-only" if homely else "yes",
        state=state,
        writable=" ".join(map(_item, (directory, *(f"-{each}" for each in audit_folders)))),  # "-": it may be missing
        reload="ExecReload=/bin/kill -USR2 $MAINPID\n" if workers > 1 else "",
    )


def _audit_folders(node: str, arguments: Sequence[str], directory: str) -> list[str]:
    """The folder of `audit_log`, if it is outside the data directory and the node's config file can be read here."""
    words = [part for word in arguments for part in (word.split("=", 1) if word.startswith("--config=") else [word])]
    for path in (value for flag, value in pairwise(words) if flag in ("-c", "--config")):
        with suppress(StartRefused):
            log = load_settings({"node": node, "config": posixpath.join(directory, path)}, {}).audit_log
            folder = posixpath.dirname(posixpath.normpath(posixpath.join(directory, log)))
            return [] if posixpath.commonpath((folder, directory)) == directory else [folder]
    return []


def quoted(word: str) -> str:
    """Quote a word of a command line for systemd, so that it finds no specifier, variable or separator in it."""
    return _item(word.replace("$", "$$"))


def _item(word: str) -> str:
    """One item of a list."""
    safe = word.replace("%", "%%")
    if PLAIN.fullmatch(safe):
        return safe
    return '"' + safe.replace("\\", "\\\\").replace('"', '\\"') + '"'
