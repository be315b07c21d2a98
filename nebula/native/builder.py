"""How Nebula is built: setuptools makes a wheel, and the kernel in C is compiled and added to it.

pip imports this file as the project's build backend (PEP 517), without the rest of the package. `python nebula/native/builder.py` compiles
the kernel in place, as an editable installation does.

Where no C compiler works, pip is asked for `ziglang`, a C compiler in a package. If pip cannot get it either, Nebula is installed without
the kernel in C and runs in Python. NEBULA_KERNEL=py installs it so at once, and with NEBULA_KERNEL=c an installation without it fails.

`ziglang` also compiles for other machines: `pip wheel --config-settings target=linux-aarch64 .` makes a wheel for one of `TARGETS`.
"""

from __future__ import annotations

import os
import platform
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import zlib
from collections.abc import Iterator, Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
COMPILED, MISSING = "_native.abi3.so", "missing.txt"
"""One of these two files is added: the kernel, or a line that says why it is not there."""
ZIG = "ziglang>=0.13"

TARGETS = {
    "linux-x86_64": ("x86_64-linux-gnu", "manylinux_2_17_x86_64.musllinux_1_1_x86_64"),
    "linux-aarch64": ("aarch64-linux-gnu", "manylinux_2_17_aarch64.musllinux_1_1_aarch64"),
    "macos-x86_64": ("x86_64-macos.11.0", "macosx_11_0_x86_64"),
    "macos-arm64": ("aarch64-macos.11.0", "macosx_11_0_arm64"),
}
"""What zig calls a machine, and how the names of wheels do."""


def source() -> int:
    """A number that changes with the kernel's source, so that nobody runs what was compiled from another one."""
    return zlib.crc32(b"".join(path.read_bytes() for path in sorted(HERE.glob("*.[ch]")))) >> 1


def why_missing() -> str:
    """Why there is no kernel in C, as far as its builder knew."""
    note = HERE / MISSING
    return note.read_text().strip() if note.exists() else ""


def compilers() -> Iterator[list[str]]:
    """The C compilers that may be there, as commands."""
    named = [os.environ.get("CC"), sysconfig.get_config_var("CC"), "cc", "gcc", "clang"]
    for command in dict.fromkeys(filter(None, named)):
        words = shlex.split(command)
        if shutil.which(words[0]):
            yield words
    if find_spec("ziglang"):
        yield zig(native_target())


def zig(target: str) -> list[str]:
    """The compiler of the package `ziglang`. With a target it does not use what only this machine's processor can do."""
    return [sys.executable, "-m", "ziglang", "cc", "-target", target]


def native_target() -> str:
    """This machine as zig calls it."""
    if sys.platform == "darwin":
        return f"{platform.machine().replace('arm64', 'aarch64')}-macos.11.0"
    return str(sysconfig.get_config_var("MULTIARCH") or f"{platform.machine()}-linux-gnu").replace("i386", "x86")


def compile_with(compiler: list[str], to: Path, *, mac: bool = sys.platform == "darwin") -> str:
    """Compile the kernel. Returns what the compiler complained of, or nothing if it worked."""
    flags = ["-std=gnu11", "-O2", "-fPIC", "-shared", "-fvisibility=hidden", f"-DSOURCE={source()}"]
    # On Linux no C library is linked, so the kernel runs with each of them.
    flags += ["-undefined", "dynamic_lookup"] if mac else ["-ffreestanding", "-nostdlib"]
    flags += shlex.split(os.environ.get("CFLAGS", ""))
    with tempfile.TemporaryDirectory() as folder:
        caches = {"ZIG_GLOBAL_CACHE_DIR": folder, "ZIG_LOCAL_CACHE_DIR": folder}
        made = Path(folder, COMPILED)
        done = subprocess.run(
            [*compiler, *flags, "-o", str(made), str(HERE / "_native.c")],
            capture_output=True, text=True, errors="replace", env=os.environ | caches,
        )  # fmt: skip
        if done.returncode:
            return done.stderr.strip() or f"{compiler[0]} ended with exit code {done.returncode}"
        # A file is replaced and not written over, because a node may run on it.
        new = to.with_suffix(f".{os.getpid()}")
        shutil.copy(made, new)
        new.replace(to)
    return ""


def unwanted() -> str:
    """Why this Python gets no kernel in C, whatever compilers there are; nothing if it does."""
    if os.environ.get("NEBULA_KERNEL") == "py":
        return "NEBULA_KERNEL=py was set when Nebula was installed"
    if sys.implementation.name != "cpython" or sysconfig.get_config_var("Py_GIL_DISABLED"):
        return "the one in C runs only on CPython with its global lock"
    return ""


def compile_extension(to: Path) -> str:
    """Compile the kernel for this Python with the first compiler that can. Returns why that was not possible, if so."""
    complaint = ""
    for compiler in compilers():
        said = compile_with(compiler, to)
        if not said:
            return ""
        print(f"{shlex.join(compiler)}:\n{said}", file=sys.stderr)
        complaint = complaint or next((line for line in said.splitlines() if "error" in line), said.splitlines()[0])
    if complaint:
        return f"it could not be compiled ({complaint})"
    return "no C compiler was there when Nebula was installed"


def place() -> str:
    """Put the kernel beside its source, or else a note why it is missing. Returns what the note says.

    :raises SystemExit: it is missing, and NEBULA_KERNEL=c asks for it.
    """
    why = unwanted() or compile_extension(HERE / COMPILED)
    if why and os.environ.get("NEBULA_KERNEL") == "c":
        raise SystemExit(f"NEBULA_KERNEL=c: {why}")
    if why:
        (HERE / COMPILED).unlink(missing_ok=True)
        (HERE / MISSING).write_text(f"{why}\n")
    else:
        (HERE / MISSING).unlink(missing_ok=True)
    return why


# The hooks that pip calls. What is not defined here is setuptools' own.


def __getattr__(name: str) -> Any:
    from setuptools import build_meta

    return getattr(build_meta, name)


BuildConfig = Mapping[str, Any] | None


def get_requires_for_build_wheel(config: BuildConfig = None) -> list[str]:
    """What pip has to install before it builds a wheel."""
    from setuptools import build_meta

    return [*build_meta.get_requires_for_build_wheel(config), *missing_compiler(config)]


def get_requires_for_build_editable(config: BuildConfig = None) -> list[str]:
    """What pip has to install before an editable installation."""
    from setuptools import build_meta

    return [*build_meta.get_requires_for_build_editable(config), *missing_compiler(config)]


def missing_compiler(config: BuildConfig) -> list[str]:
    """`ziglang` if the kernel cannot be compiled without it and pip can get it: else pip would give up the whole installation."""
    if config and "target" in config:
        return [ZIG]
    with tempfile.TemporaryDirectory() as folder:
        if unwanted() or not compile_extension(Path(folder, COMPILED)):
            return []
    # Without -I Python would see only what was installed for the build, and there is no pip.
    asked = [sys.executable, "-I", "-m", "pip", "index", "versions", "ziglang", "--only-binary=:all:", "--retries=1"]
    said = subprocess.run(asked, capture_output=True, text=True, errors="replace").stderr
    return [] if "No matching distribution" in said else [ZIG]


def build_editable(directory: str, config: BuildConfig = None, metadata: str | None = None) -> str:
    """An installation that runs the source's own files."""
    from setuptools import build_meta

    place()
    return str(build_meta.build_editable(directory, config, metadata))


def build_wheel(directory: str, config: BuildConfig = None, metadata: str | None = None) -> str:
    """A wheel for this machine or the target in `config`; one for all machines if it has no kernel in C."""
    from setuptools import build_meta

    with tempfile.TemporaryDirectory() as folder:
        # In the source tree, modules that are gone by now would be left from the last time, and get into the wheel.
        extra = Path(folder, "setup.cfg")
        extra.write_text(f"[build]\nbuild_base = {folder}/build\n")
        os.environ["DIST_EXTRA_CONFIG"] = str(extra)
        pure = Path(folder, build_meta.build_wheel(folder, config, metadata))
        if config and "target" in config:
            return add(pure, *compile_for(config["target"], Path(folder)), Path(directory))
        # It stays in the source, too: a Python that is started there takes Nebula from there.
        why = place()
        return add(pure, HERE / (MISSING if why else COMPILED), "" if why else native_tag(), Path(directory))


def compile_for(target: str, folder: Path) -> tuple[Path, str]:
    """The kernel for one of `TARGETS`, and the tag of its wheels."""
    if target not in TARGETS:
        raise SystemExit(f"target={target}: there are {', '.join(TARGETS)}")
    machine, tag = TARGETS[target]
    complaint = compile_with(zig(machine), folder / COMPILED, mac="macos" in machine)
    if complaint:
        raise SystemExit(complaint)
    return folder / COMPILED, tag


def native_tag() -> str:
    """This machine as the names of wheels call it."""
    if sys.platform == "darwin":
        return f"macosx_11_0_{platform.machine()}"
    from packaging.tags import platform_tags

    # The other tags promise that it runs on older systems, too.
    return next(tag for tag in platform_tags() if tag.startswith("linux_"))


def add(pure: Path, file: Path, platform_tag: str, directory: Path) -> str:
    """Write the wheel `pure` with one more file of the kernel into `directory`, and return its name.

    A wheel with compiled code has the tag of a platform.
    """
    import setuptools  # noqa: F401  # brings `wheel` along where that is not installed
    from wheel.wheelfile import WheelFile

    name = pure.name.replace("py3-none-any", f"cp311-abi3-{platform_tag}") if platform_tag else pure.name
    with WheelFile(pure) as old, WheelFile(directory / name, "w") as new:
        new.write(str(file), f"nebula/native/{file.name}")
        for item in old.infolist():
            content = old.read(item)
            if item.filename.endswith(".dist-info/WHEEL") and platform_tag:
                content = content.replace(b"Purelib: true", b"Purelib: false")
                tags = "\n".join(f"Tag: cp311-abi3-{each}" for each in platform_tag.split("."))
                content = content.replace(b"Tag: py3-none-any", tags.encode())
            if item.filename != old.record_path:  # the new one is written when the file is closed
                new.writestr(item, content)
    return name


def main() -> int:
    """The command of `make native`. Returns 1 and says why, if there is no kernel now."""
    why = place()
    if why:
        print(why, file=sys.stderr)
    return int(bool(why))


if __name__ == "__main__":
    sys.exit(main())
