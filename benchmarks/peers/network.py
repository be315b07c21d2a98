"""The same TCP congestion control for all systems of a benchmark."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

CONTROL = Path("/proc/sys/net/ipv4/tcp_congestion_control")


def tcp() -> str:
    """The congestion control of connections that do not choose one."""
    return CONTROL.read_text().strip() if CONTROL.exists() else "of this system"


def on_equal_terms() -> None:
    """Run this program again in a network of its own with TCP's reno, if this machine's default is bbr.

    Nebula chooses cubic on loopback, and the others cannot. With bbr NATS needs up to twice the CPU time.
    """
    if tcp() != "bbr":
        return
    entry = ["unshare", "-n" if os.geteuid() == 0 else "-rn", "sh", "-c"]
    prepare = f"ip link set lo up && echo reno > {CONTROL}"
    if shutil.which("unshare") and not subprocess.run([*entry, prepare], capture_output=True).returncode:
        os.execvp(entry[0], [*entry, f'{prepare} && exec "$@"', "sh", sys.executable, *sys.argv])
    print("The other systems are at a disadvantage: they use TCP's bbr, and Nebula uses cubic", file=sys.stderr)
