"""Feeds one parser with inputs that atheris makes by changing earlier ones.

Guided, it keeps the inputs that reach new lines of code, and changes them further.
Counting lines takes most of the time. So most inputs are swift: made from the same ones, with nothing counted.
"""

import gc
import hashlib
import os
import random
import resource
import sys
import time
import traceback
from pathlib import Path
from types import CodeType, FrameType, FunctionType
from typing import Any

import atheris
from twisted.logger import globalLogBeginner

from tests.support.fuzzing.inputs import EXTREMES, Parser, mutated, stretched
from tests.support.fuzzing.parsers import PARSERS

TRIES = 4
"""An input is a fault if each try takes longer than `Parser.slow_s`: work has to have a bound as well as memory.
A single try may meet a collection of garbage, or a neighbour on the same core."""
MEMORY = 256 << 20
"""Bytes that an input may add to the process. One that wants more meets a MemoryError."""
LONGEST = 2048
"""Bytes of an input: small ones are quick, and reach the same lines."""

STRETCHED = 300
"""Long inputs, which are tried first."""
TRIED = 500
"""Inputs that show which functions a parser calls."""
WATCHED = ("/nebula/", "/scramp/", "<wire decode ")
"""Where the code is whose lines count. The last is what `nebula.wire` writes itself, to read each message."""


def watch(parser: Parser) -> int:
    """Have atheris count the lines of the functions that the parser calls; their number.
    To count all of Nebula's would take ten times as long for each input."""
    called: set[CodeType] = set()

    def note(frame: FrameType, _event: str, _argument: Any) -> None:
        called.add(frame.f_code)

    rng = random.Random(1)
    samples = [*parser.seeds, *(mutated(rng, parser.seeds) for _ in range(TRIED))]
    sys.setprofile(note)
    for data in samples:
        try:
            parser.attempt(data)
        except Exception:  # found again in a moment
            pass
    sys.setprofile(None)
    ours = {code for code in called if any(name in code.co_filename for name in WATCHED)}
    functions = [found for found in gc.get_objects() if isinstance(found, FunctionType) and found.__code__ in ours]
    for function in functions:
        atheris.instrument_func(function)
    return len(functions)


class Faults:
    """Each is noted once, by its kind and the line that raised it."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._known: set[object] = set()

    def note(self, data: bytes, text: str, where: object) -> None:
        """Write down an input that must not happen."""
        if where not in self._known:
            self._known.add(where)
            path = self._folder / f"fault-{hashlib.sha256(data).hexdigest()[:12]}"
            path.write_bytes(data)
            path.with_suffix(".txt").write_text(text)
            print(f"FAULT {path}: {text.strip().splitlines()[-1][:300]}", flush=True)


def fuzz(name: str, folder: Path, inputs: int, seed: int, guided: bool) -> None:
    """Feed a parser. It never returns: libFuzzer ends the process.

    :param folder: keeps the inputs that reach new lines, for the next run, and a file for each fault.
    :param guided: count lines, and keep inputs that reach new ones.
    """
    parser, faults = PARSERS[name], Faults(folder)
    corpus, words = folder / "corpus", folder / "words"
    corpus.mkdir(parents=True, exist_ok=True)
    for number, valid in enumerate(parser.seeds):
        (corpus / f"seed-{number}").write_bytes(valid)
    words.write_text("".join(f'"{"".join(f"{chr(92)}x{byte:02x}" for byte in word)}"\n' for word in EXTREMES))
    clock = time.thread_time

    def seconds(data: bytes) -> float:
        started_at = clock()
        try:
            parser.attempt(data)
        except Exception as error:
            last = traceback.extract_tb(error.__traceback__)[-1]
            faults.note(data, traceback.format_exc(), (type(error), last.filename, last.lineno))
        return clock() - started_at

    def feed(data: bytes) -> None:
        took = seconds(data)
        for _ in range(1, TRIES):
            if took <= parser.slow_s:
                return
            took = seconds(data)
        if took > parser.slow_s:
            faults.note(data, f"{took:.2f} s", "slow")

    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False, discardBuffer=True)
    size = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (size + MEMORY, resource.RLIM_INFINITY))
    with open(folder / "log", "ab") as log:
        os.dup2(log.fileno(), sys.stderr.fileno())
    if guided:
        rng = random.Random(seed)
        for _ in range(STRETCHED):
            feed(stretched(rng, parser.seeds))
        watch(parser)
    gc.collect()
    gc.freeze()  # what is there stays: no need to look through it again and again
    options = [
        f"-runs={inputs}",
        f"-max_len={LONGEST}",
        f"-dict={words}",
        f"-seed={seed}",
        "-timeout=60",
        f"-keep_seed={int(not guided)}",
    ]
    atheris.Setup([sys.argv[0], *options, f"-artifact_prefix={folder}/", str(corpus)], feed)
    atheris.Fuzz()
