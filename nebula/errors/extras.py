"""The command that installs one of Nebula's extras into the running environment, for error messages.

The command names the extra's packages and never Nebula itself.
Nebula is not on PyPI, where its name could be somebody else's package.
"""

import os
import re
import sys
from importlib.util import find_spec


def requirements_of(extra: str) -> list[str]:
    """The requirements that an extra adds. Empty if Nebula runs from a checkout that is not installed."""
    from importlib.metadata import PackageNotFoundError, requires

    try:
        lines = requires("nebula") or []
    except PackageNotFoundError:
        return []
    return [line.partition(";")[0].strip() for line in lines if re.search(rf"extra == .{extra}.$", line)]


def install_hint(extra: str) -> str:
    """A command for pip, pipx or uv, whichever manages this environment. Its quoting suits POSIX shells and Windows."""
    packages = " ".join(f'"{each}"' for each in requirements_of(extra))
    python = f'"{sys.executable}"' if " " in sys.executable else sys.executable
    if not packages:
        return f'{python} -m pip install ".[{extra}]" (in a checkout of Nebula)'
    if os.path.exists(os.path.join(sys.prefix, "pipx_metadata.json")):
        return f"pipx inject {os.path.basename(sys.prefix)} {packages}"
    if find_spec("pip") is None:  # uv's environments, including those of `uv tool`
        return f"uv pip install --python {python} {packages}"
    return f"{python} -m pip install {packages}"
