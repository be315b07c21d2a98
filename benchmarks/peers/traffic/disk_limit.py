"""The disk's limit: a plain loop that appends to as many files as there are partitions, and syncs them."""

import ctypes
import os
import time
from pathlib import Path
from tempfile import TemporaryDirectory

CHUNK_BYTES, SECONDS = 64 << 10, 4.0


def disk_bytes_per_s(folder: Path, files: int) -> float:
    syncfs, chunk, written = ctypes.CDLL(None).syncfs, os.urandom(CHUNK_BYTES), 0
    with TemporaryDirectory(dir=folder) as name:
        descriptors = [os.open(f"{name}/{number}", os.O_WRONLY | os.O_CREAT) for number in range(files)]
        began = time.monotonic()
        while (elapsed := time.monotonic() - began) < SECONDS:
            written += sum(os.write(each, chunk) for each in descriptors)
            syncfs(descriptors[0])
        for each in descriptors:
            os.close(each)
    return written / elapsed
