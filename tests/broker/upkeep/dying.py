"""A node that ends itself by SIGKILL right before a chosen step on the files of a partition.

    python dying.py FOLDER STEP COUNT COMMAND...

FOLDER is how the partition's directory ends ("-t-0"). STEP is a suffix: of the file that is synced ("sync .cleaned"),
or that loses its name, to another or for good ("move .cleaned"); the node dies before the COUNTth such call. COMMAND is
python's, with -c: it runs in this process.
"""

import os
import signal
import sys
from collections.abc import Callable
from typing import Any


class Fate:
    """Counts calls, and ends the process."""

    def __init__(self, folder: str, step: str, count: int) -> None:
        self._folder = folder
        self._verb, self._suffix = step.split()
        self._left = count

    def watch(self, name: str, verb: str, path_of: Callable[[Any], str]) -> None:
        """Look at every call of a function of `os`, whose first argument says which file it is about."""
        real = getattr(os, name)

        def watched(subject: Any, *more: Any) -> Any:
            if verb == self._verb:
                self._judge(path_of(subject))
            return real(subject, *more)

        setattr(os, name, watched)

    def _judge(self, path: str) -> None:
        if os.path.dirname(path).endswith(self._folder) and path.endswith(self._suffix):
            self._left -= 1
            if not self._left:
                os.kill(os.getpid(), signal.SIGKILL)


def main() -> None:
    folder, step, count, _python, _c, code, *arguments = sys.argv[1:]
    fate = Fate(folder, step, int(count))
    fate.watch("fdatasync", "sync", lambda fd: os.readlink(f"/proc/self/fd/{fd}"))
    fate.watch("replace", "move", str)
    fate.watch("unlink", "move", str)
    sys.argv = ["-c", *arguments]
    sys.path[0] = ""
    exec(code, {"__name__": "__main__"})


if __name__ == "__main__":
    main()
