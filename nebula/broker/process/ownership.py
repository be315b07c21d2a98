"""Gives the files that a starting node creates as root to the user of `twistd --uid`.

twistd changes the user only after the node has opened its ports, read its keys and locked its data directory.
"""

import os
import pwd
import stat
from collections.abc import Iterator
from contextlib import contextmanager

from nebula.model import StartRefused

ROOT = 0


@contextmanager
def creating_for(folder: str, uid: int | None, gid: int | None) -> Iterator[None]:
    """Give the user whatever the block creates in `folder`. It does nothing unless root is about to become that user.

    :raises StartRefused: the user cannot write to the folder, or the owner cannot be changed.
    """
    if not uid or os.geteuid() != ROOT:
        yield
        return
    try:
        gid = pwd.getpwuid(uid).pw_gid if gid is None else gid
    except KeyError:
        raise StartRefused(f"NEB-1206 --uid: the user {uid} has no default group. Add --gid") from None
    if os.path.isdir(folder) and (found := os.stat(folder)).st_uid != uid and not found.st_mode & 0o022:
        raise StartRefused(f"NEB-1206 --uid: {folder} belongs to another user. Run `chown -R {uid}:{gid} {folder}`")
    before = {inode for _parent, _name, inode in _files_of_root(folder)}
    try:
        yield
    finally:
        try:
            for parent, name, inode in _files_of_root(folder):
                if inode not in before:
                    os.chown(name, uid, gid, dir_fd=parent, follow_symlinks=False)
        except OSError as error:
            raise StartRefused(f"NEB-1206 --uid: the owner of the files in {folder} cannot be set: {error}") from error


def _files_of_root(folder: str) -> Iterator[tuple[int, str, int]]:
    """Yield the open parent, the name and the inode of each. Links that could lead out of the folder are not used."""
    if not os.path.isdir(folder):
        return
    for _path, _folders, names, parent in os.fwalk(os.path.realpath(folder)):
        for name in (".", *names):
            found = os.stat(name, dir_fd=parent, follow_symlinks=False)
            if found.st_uid == ROOT and (found.st_nlink == 1 or stat.S_ISDIR(found.st_mode)):
                yield parent, name, found.st_ino
