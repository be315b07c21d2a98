"""A node whose disk hesitates: now and then a sync takes long.

    python hiccups.py FILE COMMAND...

As long as there is a FILE, it says which syncs are slow, and for how many seconds: "100 1.5" means every hundredth.
COMMAND is python's, with -c: it runs in this process.
"""

import os
import sys
import time
from itertools import count
from typing import Any


def main() -> None:
    path, _python, _c, code, *arguments = sys.argv[1:]
    sync, numbers = os.fdatasync, count(1)

    def hesitant(fd: Any) -> None:
        try:
            with open(path) as file:
                every, seconds = file.read().split()
        except FileNotFoundError, ValueError:
            return sync(fd)
        if next(numbers) % int(every) == 0:
            time.sleep(float(seconds))
        return sync(fd)

    os.fdatasync = hesitant
    sys.argv = ["-c", *arguments]
    sys.path[0] = ""
    exec(code, {"__name__": "__main__"})


if __name__ == "__main__":
    main()
