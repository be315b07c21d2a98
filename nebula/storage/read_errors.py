"""Reads that the disk fails: a read error that repeats is corruption, like a bad checksum (durability rule 12).

After EIO, the range is read again page by page, and each page twice. A lack of descriptors or memory says nothing about
the data, and starts no repair.
"""

import errno

from nebula.storage.disk import Disk, File

PAGE_BYTES = 4096
"""The unit in which the kernel fails a read: one bad sector makes its whole page unreadable."""
MEDIA_ERRORS = frozenset({errno.EIO, errno.EBADMSG, getattr(errno, "EUCLEAN", errno.EIO)})
"""A bad sector, and a checksum or a structure that the file system has found corrupt."""


def read_readable(file: File, size: int, at: int) -> tuple[bytes, bool]:
    """Read up to the first page that fails twice. Return the bytes, and whether there was such a page."""
    try:
        return file.pread(size, at), False
    except OSError as error:
        if error.errno not in MEDIA_ERRORS:
            raise
    pages, end = list[bytes](), at + size
    while at < end:
        wanted = min(end - at, PAGE_BYTES - at % PAGE_BYTES)
        page = _read_twice(file, wanted, at)
        if page is None:
            return b"".join(pages), True
        pages.append(page)
        if len(page) < wanted:
            break
        at += wanted
    return b"".join(pages), False


def _read_twice(file: File, size: int, at: int) -> bytes | None:
    for _attempt in range(2):
        try:
            return file.pread(size, at)
        except OSError as error:
            if error.errno not in MEDIA_ERRORS:
                raise
    return None


def read_zero_filled(file: File, size: int, at: int) -> tuple[bytes, bool]:
    """Read with zeros in place of unreadable pages, which then fail their checksums.
    Return the bytes, and whether any page was so."""
    parts, end, has_failed = list[bytes](), at + size, False
    while at < end:
        data, failed = read_readable(file, end - at, at)
        parts.append(data)
        if not failed:
            break
        at, has_failed = at + len(data), True
        parts.append(bytes(min(end - at, PAGE_BYTES - at % PAGE_BYTES)))
        at += len(parts[-1])
    return b"".join(parts), has_failed


def read_small_file(disk: Disk, path: str) -> bytes:
    """Read a whole file that has a checksum.
    An unreadable one is returned as empty, so its decoder reports it as corrupt."""
    for _attempt in range(2):
        try:
            return disk.read_file(path)
        except OSError as error:
            if error.errno not in MEDIA_ERRORS:
                raise
    return b""
