"""Builds the C extension with AddressSanitizer and UBSan, and runs Python with it."""

import subprocess
from pathlib import Path

from nebula.native import builder
from tests.support.tools import need

FLAGS = ["-g", "-fsanitize=address,undefined", "-fno-sanitize-recover=all"]


def compile_sanitized(library: Path, *flags: str) -> None:
    need("cc")
    complaint = builder.compile_with(["cc", *FLAGS, *flags], library)
    assert not complaint, complaint


def sanitized_environ(runtime: str = "") -> dict[str, str]:
    """Return the variables for a Python that loads such a library. `runtime` replaces GCC's AddressSanitizer."""
    libraries = [runtime] if runtime else [_compiler_file("libasan.so"), _compiler_file("libstdc++.so.6")]
    # Python's own allocator would hide where an object ends, and Python does not free everything at its exit.
    return {"LD_PRELOAD": " ".join(libraries), "PYTHONMALLOC": "malloc", "ASAN_OPTIONS": "detect_leaks=0"}


def _compiler_file(name: str) -> str:
    return subprocess.run(["cc", f"-print-file-name={name}"], capture_output=True, text=True).stdout.strip()
