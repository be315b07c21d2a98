"""Temporary directories for test clusters. Those that a killed test run leaves behind are removed by the next run."""

import os
import shutil
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cache

from nebula.platforms import try_lock

PREFIX = "nebula-"
OWNER = "owner"
"""A file in each directory, locked as long as a process of the cluster lives."""
MAX_CONCURRENT_REMOVALS = 16
"""The number of directories that are removed concurrently.

On a busy disk each file waits for the file system's journal, and a cluster may have 100,000 files.
"""
_owners: dict[str, int] = {}
"""Descriptors of the locked files, by directory."""


def new_directory() -> str:
    """Create a directory. Remove it with `remove_directory`; if this process is killed, a later run removes it."""
    _remove_abandoned()
    directory = tempfile.mkdtemp(prefix=PREFIX)
    path = os.path.join(directory, OWNER)
    owner = os.open(f"{path}.new", os.O_CREAT | os.O_RDWR, 0o600)
    try_lock(owner)
    os.rename(f"{path}.new", path)  # so that the file is never visible without its lock
    _owners[directory] = owner
    return directory


def owner_of(directory: str) -> tuple[int, ...]:
    """The descriptors that a cluster's process inherits, so that the directory is kept while it runs."""
    return (_owners[directory],) if directory in _owners else ()


def remove_directory(directory: str) -> None:
    _remove(directory)
    owner = _owners.pop(directory, None)
    if owner is not None:
        os.close(owner)


def _remove(directory: str) -> None:
    innermost = [path for path, folders, _files in os.walk(directory) if not folders]
    with (
        suppress(RuntimeError),
        ThreadPoolExecutor(MAX_CONCURRENT_REMOVALS) as pool,
    ):  # an exiting interpreter starts no more threads
        for path in innermost:
            pool.submit(shutil.rmtree, path, ignore_errors=True)
    shutil.rmtree(directory, ignore_errors=True)


@cache
def _remove_abandoned() -> None:
    """Remove this user's directories whose clusters are gone. This runs once in a process."""
    with os.scandir(tempfile.gettempdir()) as entries:
        for each in entries:
            with suppress(OSError):  # it is another user's, has no owner, or somebody else removes it
                if each.name.startswith(PREFIX) and each.stat(follow_symlinks=False).st_uid == os.getuid():
                    owner = os.open(os.path.join(each.path, OWNER), os.O_RDWR | os.O_NOFOLLOW)
                    try:
                        try_lock(owner)
                        _remove(each.path)
                    finally:
                        os.close(owner)
