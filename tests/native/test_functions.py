"""The kernel in C does exactly what the one in Python does, with whole, cut and damaged bytes."""

import os
import random
import struct
import sys
import tempfile
from functools import cache
from importlib.machinery import ExtensionFileLoader
from importlib.util import module_from_spec, spec_from_loader
from pathlib import Path
from subprocess import run
from typing import Any

from crc32c import crc32c
from twisted.trial.unittest import SynchronousTestCase

from nebula.native import builder, reference
from nebula.records.batch import CONTROL, CRC_FROM, HEADER_SIZE, HORIZON, LOG_APPEND_TIME, TRANSACTIONAL, stamp
from nebula.records.control import term_marker
from nebula.records.record import build_batch, encode_records_in_python
from tests.support.tiers import in_tier

TIER = "quick"


@cache
def compiled_extension() -> Any:
    """The kernel of the present source.
    It is compiled here only if the installed one is older: the installation may have had the only compiler."""
    if (builder.HERE / builder.COMPILED).exists() and builder.source() == (
        installed := loaded(builder.HERE / builder.COMPILED)
    ).SOURCE:
        return installed
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, builder.COMPILED)
        why = builder.compile_extension(path)
        if why:
            raise AssertionError(why)
        return loaded(path)


def loaded(path: Path) -> Any:
    """A kernel that was compiled."""
    loader = ExtensionFileLoader("nebula.native._native", str(path))
    module = module_from_spec(spec_from_loader(loader.name, loader))  # type: ignore[arg-type]
    loader.exec_module(module)
    return module


def some_run(rng: random.Random) -> bytearray:
    """Batches from offset 5 in term 3: mostly good ones of all sizes, some that end a run,
    and some with wrong bytes."""
    data, offset = bytearray(), 5
    for _ in range(rng.randrange(8)):
        count, size = rng.randrange(1, 5), rng.choice((0, 9, 700, 9_000))
        batch = build_batch(
            [(None, rng.randbytes(rng.randint(0, size)), (), rng.randrange(1 << 41)) for _ in range(count)]
        )
        attributes = rng.choice((0,) * 9 + (LOG_APPEND_TIME, HORIZON, CONTROL, TRANSACTIONAL))
        struct.pack_into(">h", batch, 21, attributes)
        if rng.random() < 0.3:
            struct.pack_into(">q", batch, 35, rng.choice((-1, 7, 1 << 42)))
        if rng.random() < 0.1:
            batch = bytearray(term_marker(4, offset, 0))
        stamp(batch, offset, 3)
        if rng.random() < 0.1:
            batch[rng.randrange(HEADER_SIZE)] ^= 1 << rng.randrange(8)
        struct.pack_into(">I", batch, 17, crc32c(batch[CRC_FROM:]))
        offset += count
        data += batch
    return data


class KernelTests(SynchronousTestCase):
    """Each function of both."""

    def test_follow(self) -> None:
        """If this failed, a node with the kernel in C would believe bytes that another one refuses,
        or the other way round."""
        rng, followed, in_c = random.Random(1), set(), compiled_extension()
        for _ in range(1_000):
            data = some_run(rng)
            if data and rng.random() < 0.2:
                data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
            if rng.random() < 0.2:
                data = data[: rng.randint(0, len(data))]
            every = rng.choice((0, 1, 1000))
            expected = reference.follow(data, 5, 3, every)
            self.assertEqual(in_c.follow(data, 5, 3, every), expected, data.hex())
            followed.add(expected[4])
        self.assertEqual(followed, set(range(8)))

    def test_verify(self) -> None:
        """If this failed, a node with the C extension would serve bytes that one without it refuses,
        or the other way round."""
        rng, terms = random.Random(2), set()
        for _ in range(500):
            data = bytearray(term_marker(3, 5, 0)) + some_run(rng)
            if rng.random() < 0.3:
                data[rng.randrange(min(len(data), 200))] ^= 1 << rng.randrange(8)
            data = data[: rng.choice((len(data), rng.randint(0, len(data))))]
            expected = reference.verify(data, 5, 2)
            self.assertEqual(compiled_extension().verify(data, 5, 2), expected, data.hex())
            terms.add(expected[2])
        self.assertLessEqual({2, 3}, terms)

    def test_wrong_arguments(self) -> None:
        """If this failed, a mistake in Python code would end the process, and not raise an error."""
        for wrong in ((), (b"", 1), ("text", 1, 1, 0), (b"", "1", 1, 0), (b"", 1 << 70, 1, 0)):
            self.assertRaises((TypeError, OverflowError), compiled_extension().follow, *wrong)


class ChoiceTests(SynchronousTestCase):
    """Which kernel runs, and what is said of it."""

    def said(self, forced: str) -> str:
        """What a new process says of its kernel."""
        program = (
            "from nebula import native; print(native.LANGUAGE, native.REASON, native.follow(b'', 5, 3, 0), sep='; ')"
        )
        done = run(
            [sys.executable, "-c", program], capture_output=True, text=True, env=os.environ | {"NEBULA_NATIVE": forced}
        )
        return done.stdout.strip() or done.stderr.strip().splitlines()[-1]

    @in_tier("gate")
    def test_forced(self) -> None:
        """If this failed, nobody could test without the kernel in C, or a misspelt choice would choose something."""
        self.assertEqual(self.said("py"), "Python; NEBULA_NATIVE=py; (0, 5, -1, -1, 0, 0, [])")
        self.assertEqual(self.said("C"), "nebula.model.StartRefused: NEBULA_NATIVE=C: the value must be c or py")


class EncodingTests(SynchronousTestCase):
    def test_records(self) -> None:
        """If this failed, the client would store other bytes with the extension than without it."""
        rng = random.Random(1)

        def field() -> bytes | None:
            return rng.randbytes(rng.choice((0, 1, 57, 63, 64, 8191, 8192))) if rng.random() < 0.8 else None

        def record() -> Any:
            headers = tuple((rng.choice(("", "a", "é\0☃" * 20)), field()) for _ in range(rng.choice((0, 0, 1, 3))))
            return field(), field(), headers, rng.randrange(-1, 1 << rng.choice((1, 7, 41, 62)))

        for _ in range(200):
            rows = tuple(record() for _ in range(rng.choice((1, 2, 70))))
            self.assertEqual(compiled_extension().encode_records(rows), encode_records_in_python(rows))

    def test_other_types_are_left_to_python(self) -> None:
        """If this failed, an unusual record would crash the process, or be stored incompletely."""
        good = b"k", b"v", (), -2
        headers = ([], (("a",),), (["a", b""],), ((b"a", b""),), (("\ud800", b""),), (("a", "b"),))
        changes = [(0, "k"), (1, bytearray(1)), (3, 1.0), (3, 1 << 63), (3, (1 << 63) - 1), *((2, h) for h in headers)]
        bad = [None, list(good), good[:3], *((*good[:at], each, *good[at + 1 :]) for at, each in changes)]
        for rows in (None, (), [good], *((good, each) for each in bad)):
            self.assertIsNone(compiled_extension().encode_records(rows), rows)

    def test_checksum(self) -> None:
        """If this failed, nodes would refuse the client's batches."""
        data = memoryview(random.Random(1).randbytes(100_000))
        for size in (*range(20), 3072, 3073, len(data)):
            self.assertEqual(compiled_extension().crc32c(data[1:size]), crc32c(data[1:size]))
        self.assertRaises(TypeError, compiled_extension().crc32c, "text")
