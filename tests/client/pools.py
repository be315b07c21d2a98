"""Ends many pools of multiprocessing whose tasks have published without waiting, and counts the stored records.

    python -m tests.client.pools [POOLS]

It runs POOLS pools (200) under each start method. The exit status is 1 if a record is lost, or a pool does not end.
"""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from nebula.testing import Broker

METHODS = "fork", "forkserver", "spawn"
RECORDS = 100
"""The records of one pool."""
PROGRAM = """
import faulthandler, multiprocessing, sys
from nebula import NebulaClient

client = NebulaClient(sys.argv[1])

def work(task):
    topic, count = task
    for number in range(count):
        client.publish_later(topic, None, str(number))

if __name__ == "__main__":
    method, pools, records = sys.argv[2], int(sys.argv[3]), int(sys.argv[4])
    for _ in range(pools):
        faulthandler.dump_traceback_later(60, exit=True)
        with multiprocessing.get_context(method).Pool(2) as pool:
            pool.map(work, [(method, records // 2)] * 2)
"""


def run_pools(broker, method, pools):
    """Return the program's exit status, its error output, and the number of stored records."""
    client = broker.client()
    client.create_topic(method, 1)
    with TemporaryDirectory() as folder:
        (program := Path(folder, "pools.py")).write_text(PROGRAM)
        command = [sys.executable, program, broker.bootstrap, method, str(pools), str(RECORDS)]
        with open(errors := Path(folder, "errors"), "w") as file:
            process = subprocess.Popen(command, stderr=file, start_new_session=True)
        try:
            status = process.wait()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # the children of a pool that hangs
        return status, errors.read_text(), client.offsets(method)[0][1]


def main(pools=200):
    results = []
    with Broker() as broker:
        for method in METHODS:
            results.append(result := run_pools(broker, method, pools))
            print("{}: status {}, {}{} of {} records".format(method, *result, pools * RECORDS), flush=True)
    return 0 if set(results) == {(0, "", pools * RECORDS)} else 1


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
