"""A coverage-guided fuzzer for the C parsers of produce requests, fetches and Raft frames.

    python -m tests.system.fuzz.native_guided LIBRARY CORPUS [libFuzzer's flags]

`tests.native.test_memory_safety` shows how to compile the library with coverage, and what to preload.
The first byte of an input chooses the parser.
"""

import random
import sys
from pathlib import Path
from typing import Any

import atheris

from tests.native.fetching import check_fetch, fetch_request
from tests.native.harness import INBOUND, Harness, framed
from tests.native.publishes import Producer
from tests.native.test_fast_path import appends, compare_publishes
from tests.native.test_functions import loaded


def feed(extension: Any, data: bytes) -> None:
    parser, frame = data[0] % 3 if data else 0, framed(data[1:])
    if parser == 0:
        compare_publishes(extension, random.Random(0), frame)
    elif parser == 1:
        check_fetch(extension, frame)
    else:
        harness = Harness(extension)
        harness.connect_leader()
        for group in range(2):
            harness.attach(group, 3, 5, None)
        harness.run([{INBOUND: frame}])
        assert not harness.unsynced


def main() -> None:
    extension, corpus, rng = loaded(Path(sys.argv[1]).absolute()), Path(sys.argv[2]), random.Random(0)
    corpus.mkdir(exist_ok=True)
    for number in range(14):
        frames = Producer(5).request(rng, 7 + number % 7), fetch_request(rng), appends(range(2), 5)[INBOUND]
        for parser, frame in enumerate(frames):
            (corpus / f"seed-{parser}-{number}").write_bytes(bytes([parser]) + frame[4:])
    atheris.Setup([sys.argv[0], *sys.argv[2:]], lambda data: feed(extension, data), internal_libfuzzer=False)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
