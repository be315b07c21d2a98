"""A control for latencies: a process that does nothing but overwrite one block and `fdatasync` it, 100 times a second.

It shares the disk and the cores with the systems. A delay that it has too is the machine's, whatever has caused it.
Its latency counts from when a sync was due, as that of a record does.
"""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from tempfile import TemporaryFile

INTERVAL_S, BLOCK = 0.01, 4096


class SyncControl:
    def __init__(self) -> None:
        self.samples: list[tuple[float, float]] = []
        """When each sync was due, in seconds since 1970, and its latency in ms."""

    @contextmanager
    def running(self, folder: Path) -> Iterator[None]:
        """Sync a file in `folder` during the block, and have the samples afterwards."""
        with TemporaryFile("w+") as output:
            with subprocess.Popen([sys.executable, "-I", __file__, folder / "control"], stdout=output) as process:
                try:
                    yield
                finally:
                    process.kill()
            output.seek(0)
            self.samples = [(float(due), float(ms)) for due, ms in map(str.split, output)]

    def p99_ms(self, begin: float, end: float) -> float | None:
        """None if no sync was due in this period."""
        latencies = sorted(ms for due, ms in self.samples if begin <= due < end)
        return latencies[int((len(latencies) - 1) * 0.99)] if latencies else None


def sync_forever(path: str) -> None:
    file, began = os.open(path, os.O_WRONLY | os.O_CREAT), time.time()
    for number in count():
        due = began + number * INTERVAL_S
        time.sleep(max(0, due - time.time()))
        os.pwrite(file, os.urandom(BLOCK), 0)
        os.fdatasync(file)
        print(f"{due:.3f} {1000 * (time.time() - due):.3f}", flush=True)


if __name__ == "__main__":
    sync_forever(sys.argv[1])
