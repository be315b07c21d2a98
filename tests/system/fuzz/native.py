"""Gives a compiled extension random, cut and damaged bytes, and compares what it makes of them with Python's results.

    python -m tests.system.fuzz.native LIBRARY INPUTS [SEED]

The memory of each input ends where the input does,
so an extension that was compiled with AddressSanitizer cannot read on unnoticed.
"""

import random
import sys
from array import array
from contextlib import suppress
from pathlib import Path
from typing import Any

from nebula.native import reference
from tests.native.test_fast_path import compare_appends, compare_fetches, compare_publishes
from tests.native.test_functions import loaded, some_run
from tests.native.test_transactions import compare_transactions
from tests.support.fuzzing.inputs import mutated
from tests.tables.test_batches import rows_by, some_batches


def damaged(rng: random.Random, data: bytearray) -> bytearray:
    """Return the bytes unchanged, partly changed, or truncated."""
    if data and rng.random() < 0.3:
        data[rng.randrange(len(data))] = rng.getrandbits(8)
    return data[: rng.randint(0, len(data))] if rng.random() < 0.3 else data


def remembered(extension: Any, data: Any) -> Any:
    """Return an extension's state of the producers of a run, or its refusal."""
    known: dict[int, bytes] = {}
    try:
        return extension.remember(data, known), list(known.items())
    except Exception:
        return None


def compare(extension: Any, rng: random.Random, seed: int) -> None:
    """One input for each function. :raises AssertionError: C and Python differ."""
    run, every = array("B", damaged(rng, some_run(rng))), rng.choice((0, 1, 1000))
    pairs = {"follow": [implementation.follow(run, 5, 3, every) for implementation in (extension, reference)]}
    complete = array("B", run[: reference.follow(run, 5, 3, 0)[0]])
    pairs["remember"] = [remembered(implementation, complete) for implementation in (extension, reference)]
    remembered(extension, run)  # what is no run may be refused later than in Python, but nothing is read behind it
    data = array("B", damaged(rng, some_batches(rng)))
    pairs["columns"] = [rows_by(implementation, data) for implementation in (extension, None)]
    extension.columns(array("B", mutated(rng, [bytes(data) or b"\0", b"\0"])), 0, 1 << 62, False)
    with suppress(ValueError):
        extension.json_lines(array("i", (rng.randint(-1, len(data) + 1) for _ in range(rng.randrange(4)))), data)
    compare_publishes(extension, rng)
    compare_appends(extension, rng)
    compare_fetches(extension, rng)
    compare_transactions(extension, rng, 15)
    for name, (actual, expected) in pairs.items():
        assert actual == expected, f"{name}, input {seed}: {bytes(run).hex()}"


def main() -> None:
    """Run the command."""
    path, inputs, first = sys.argv[1], int(sys.argv[2]), int([*sys.argv, "0"][3])
    extension = loaded(Path(path).absolute())
    for seed in range(first, first + inputs):
        compare(extension, random.Random(seed), seed)
    print(f"{inputs} inputs, C and Python agree")


if __name__ == "__main__":
    main()
