"""Backup targets: a directory, a bucket, or one tar file to which each later backup is appended."""

import errno
import os
import secrets
import socket
import tarfile
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from itertools import groupby, islice
from typing import BinaryIO, Protocol

from nebula.backup.catalog import BackupFailed
from nebula.buckets import ObjectMissing, ObjectStore, StoreError
from nebula.platforms import changing_directory, try_lock, write_back

PARTIAL_SUFFIX = ".part"
"""The suffix of a file that is being written. An interruption may leave such a file, which is ignored."""
FOLDERS = ("catalogs", "topics")
"""The folders that belong to a backup. Other files in its directory may belong to someone else."""
LOCK = "lock" + PARTIAL_SUFFIX
"""The file that is locked while a command writes to a directory. Its name keeps it out of the backup."""
NO_LOCKS = (errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP)
"""The errors of file systems that do not support locks."""
BLOCK = tarfile.BLOCKSIZE
PIECE_BYTES = 512 << 10
"""The size of one write-back. A larger one would delay the syncs of a node on the same disk."""
BUCKET_FOLDER = "backup/"
"""The folder of a backup below a bucket's URL. A cluster's tier may use the same URL."""
LEASE_FOLDER = BUCKET_FOLDER + "locks/"
MAX_DELETES_PER_REQUEST = 1000
"""The maximum number of objects that S3 deletes in one request."""
RENEW_S = 10.0
"""Interval at which a command renews its lease."""
TRUSTED_S = 90.0
"""A command starts no write if its last renewal began longer ago than this."""
EXPIRY_S = 300.0
"""Age at which other commands ignore a lease.
It exceeds `TRUSTED_S` by more than the longest request, including retries."""


class Place(Protocol):
    """The storage of a backup's files, each of at most about 32 MB. File names use slashes as separators."""

    path: str

    def write_lock(self) -> AbstractContextManager[None]:
        """Hold the exclusive write lock. :raises BackupFailed: another command holds it."""
        ...

    def names(self) -> list[str]:
        """The sorted names of the complete files."""
        ...

    def read(self, name: str) -> bytes: ...

    def write(self, name: str, data: bytes | bytearray) -> None:
        """Store a file atomically. :raises BackupFailed: it cannot be written."""
        ...

    def remove(self, names: Iterable[str]) -> int:
        """Remove files, and return how many were removed."""
        ...


@contextmanager
def _naming_write_errors(path: str) -> Iterator[None]:
    """Add the file's name to a write error, because the error of a full disk names none."""
    try:
        yield
    except OSError as error:
        raise BackupFailed(f"{error.filename or path} cannot be written: {error.strerror or error}") from error


def _write_in_pieces(file: BinaryIO, data: bytes | bytearray) -> None:
    """Write `data`, and write back all pieces but the last. The caller syncs the file."""
    for start in range(0, len(data), PIECE_BYTES):
        if start:
            file.flush()
            write_back(file.fileno())
        file.write(data[start : start + PIECE_BYTES])


@contextmanager
def _locked(path: str, label: str) -> Iterator[None]:
    with _naming_write_errors(label):
        lock = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        try:
            try_lock(lock)
        except BlockingIOError:
            raise BackupFailed(
                f"another `nebula backup create` is writing to {label}. Wait until it has finished"
            ) from None
        except OSError as error:
            if error.errno not in NO_LOCKS:
                raise
        yield
    finally:
        os.close(lock)


class BackupDirectory:
    """A backup in a directory that only its owner can read, because it contains the users' credentials."""

    def __init__(self, path: str) -> None:
        self.path = path

    def _path_of(self, name: str) -> str:
        return os.path.join(self.path, *name.split("/"))

    @contextmanager
    def write_lock(self) -> Iterator[None]:
        with _naming_write_errors(self.path):
            os.makedirs(self.path, 0o700, exist_ok=True)
        with _locked(os.path.join(self.path, LOCK), self.path):
            for part in FOLDERS:
                for folder, _folders, files in os.walk(os.path.join(self.path, part)):
                    for name in files:
                        if name.endswith(PARTIAL_SUFFIX):  # a killed command has left it
                            os.unlink(os.path.join(folder, name))
            yield

    def names(self) -> list[str]:
        names: list[str] = []
        for folder, _folders, files in os.walk(self.path):
            relative = os.path.relpath(folder, self.path).split(os.sep)
            parts = [] if relative == [os.curdir] else relative
            names += ["/".join([*parts, each]) for each in files if not each.endswith(PARTIAL_SUFFIX)]
        return sorted(names)

    def read(self, name: str) -> bytes:
        with open(self._path_of(name), "rb") as file:
            return file.read()

    def write(self, name: str, data: bytes | bytearray) -> None:
        path = self._path_of(name)
        with _naming_write_errors(self.path):
            os.makedirs(self.path, 0o700, exist_ok=True)
            os.makedirs(os.path.dirname(path), 0o700, exist_ok=True)
            try:
                with open(os.open(path + PARTIAL_SUFFIX, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
                    _write_in_pieces(file, data)
                    file.flush()
                    os.fsync(file.fileno())
                with changing_directory(os.path.dirname(path)):
                    os.replace(path + PARTIAL_SUFFIX, path)
            except BaseException:
                with suppress(OSError):
                    os.unlink(path + PARTIAL_SUFFIX)
                raise

    def remove(self, names: Iterable[str]) -> int:
        removed = list(names)
        for name in removed:
            os.unlink(self._path_of(name))
        for part in FOLDERS:
            for folder, _folders, _files in os.walk(os.path.join(self.path, part), topdown=False):
                if not os.listdir(folder):
                    os.rmdir(folder)
        return len(removed)


class BackupFile:
    """A backup in one tar file. Files cannot be removed from it."""

    def __init__(self, path: str) -> None:
        """:raises BackupFailed: the file exists and is not a backup."""
        self.path = path
        self._members: dict[str, tuple[int, int]] = {}
        """The position and length of each member's data."""
        self._end = 0
        """The end of the last complete member. Anything that an interruption left after it is overwritten."""
        self._corrupt_at: list[int] = []
        """The positions of corrupt headers. Their members are lost, and later ones are read."""
        self._read_index()

    @contextmanager
    def write_lock(self) -> Iterator[None]:
        with _locked(self.path, self.path):
            self._read_index()  # another command may have written since
            if self._members and not any(name.partition("/")[0] in FOLDERS for name in self._members):
                raise BackupFailed(f"{self.path} is an archive of other files. Choose another name for the backup")
            if corruption := self.corruption():
                raise BackupFailed(f"{corruption}. Keep this backup, and create the next one in a new location")
            yield

    def _read_index(self) -> None:
        """Find the complete members and the corrupt headers."""
        self._members, self._end, self._corrupt_at = {}, 0, []
        if not os.path.exists(self.path) or not (size := os.path.getsize(self.path)):
            return
        first_error = None
        with open(self.path, "rb") as file:
            position: int | None = 0
            while position is not None:
                file.seek(position)
                try:
                    with tarfile.open(fileobj=file, mode="r:") as archive:
                        for member in archive:
                            position = member.offset_data + _padded(member.size)
                            if position > size:
                                return
                            self._members[member.name], self._end = (member.offset_data, member.size), position
                except tarfile.ReadError as error:
                    first_error = first_error or error
                position = self._after_corruption(file, position)
        if first_error is not None and not self._members:
            raise BackupFailed(f"{self.path} is not a tar file: {first_error}") from first_error

    def _after_corruption(self, file: BinaryIO, at: int) -> int | None:
        """The position of the next header after `at`, where no member could be read; None if there is none.

        Corruption is recorded. An interrupted write does not count as corruption:
        it leaves less than a block, or an intact header and no later one.
        """
        file.seek(at)
        first = file.read(BLOCK)
        has_data = len(first) == BLOCK and any(first)
        while block := file.read(BLOCK):
            if block.strip(b"\0"):
                has_data = True
                if _is_header(block):
                    self._corrupt_at.append(at)
                    return file.tell() - BLOCK
        if has_data and not _is_header(first):
            self._corrupt_at.append(at)
        return None

    def corruption(self, after: str | None = None) -> str:
        """A sentence about the first corrupt header, or the first after the member `after`; empty if there is none."""
        begin = self._members[after][0] if after in self._members else 0
        return next((f"{self.path} has a corrupt header at byte {at}" for at in self._corrupt_at if at >= begin), "")

    def is_cut_off(self) -> bool:
        """Whether the last complete member is followed neither by the two zero blocks that end a tar file,
        nor by corruption."""
        if not self._members or self._end in self._corrupt_at:
            return False
        return self._bytes_at(self._end, 2 * BLOCK) != bytes(2 * BLOCK)

    def names(self) -> list[str]:
        return sorted(self._members)

    def read(self, name: str) -> bytes:
        return self._bytes_at(*self._members[name])

    def _bytes_at(self, at: int, size: int) -> bytes:
        with open(self.path, "rb") as file:
            file.seek(at)
            return file.read(size)

    def write(self, name: str, data: bytes | bytearray) -> None:
        member = tarfile.TarInfo(name)
        member.size, member.mode = len(data), 0o600
        with _naming_write_errors(self.path), open(os.open(self.path, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as file:
            file.truncate(self._end)
            file.seek(self._end)
            file.write(member.tobuf(tarfile.PAX_FORMAT))
            end = file.tell() + _padded(len(data))
            _write_in_pieces(file, data)
            file.write(bytes(_padded(end + 2 * BLOCK, tarfile.RECORDSIZE) - file.tell()))  # the end of an archive
            file.flush()
            os.fsync(file.fileno())
        self._members[name], self._end = (end - _padded(len(data)), len(data)), end

    def remove(self, names: Iterable[str]) -> int:
        return 0


def _is_header(block: bytes) -> bool:
    try:
        tarfile.TarInfo.frombuf(block, "utf-8", "surrogateescape")
    except tarfile.HeaderError:
        return False
    return True


def _padded(size: int, unit: int = BLOCK) -> int:
    return -(-size // unit) * unit


@contextmanager
def store_errors(url: str | None = None) -> Iterator[None]:
    """Make a missing object look like a missing file.
    Any other failure ends the command, because it says nothing about the backup."""
    try:
        yield
    except ObjectMissing as missing:
        raise FileNotFoundError(errno.ENOENT, "the object does not exist", url) from missing
    except StoreError as error:
        raise BackupFailed(f"{error}. Check the URL, the keys and the store, then run the command again") from error


class BucketLease:
    """Mutual exclusion between commands that write to one bucket, without conditional writes.

    A command writes an object with a unique name, and then lists the folder. Listings show every completed write, so of
    two commands at least one sees the other, and withdraws. The lease of a killed command expires. Its age is measured
    by the store's clock alone.
    """

    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        host = "".join(each for each in socket.gethostname() if each.isascii() and (each.isalnum() or each in ".-"))
        self._name = f"{LEASE_FOLDER}{host}-{os.getpid()}-{secrets.token_hex(8)}"
        self._renewed = (0.0, 0.0)
        """The start of the last successful renewal, by both clocks:
        the monotonic one stops while the machine sleeps."""
        self._released = threading.Event()

    @contextmanager
    def held(self) -> Iterator[None]:
        """:raises BackupFailed: another command holds a lease, or the store fails."""
        with store_errors():
            self._renew()
        renewing = threading.Thread(target=self._keep_renewing, name="backup lease", daemon=True)
        renewing.start()
        try:
            with store_errors():
                self._exclude_others()
            yield
        finally:
            self._released.set()
            renewing.join()
            with suppress(StoreError):  # then it expires
                self._store.delete([self._name])

    def _exclude_others(self) -> None:
        written_ms = {each.name: each.modified_ms for each in self._store.list(LEASE_FOLDER)}
        now_ms = written_ms.pop(self._name, None)
        if now_ms is None:
            raise BackupFailed(f"{self._store.url} does not list an object that was just written. Use another store")
        for name, modified_ms in written_ms.items():
            if (remaining_s := EXPIRY_S - (now_ms - modified_ms) / 1000) > 0:
                raise BackupFailed(
                    f"another `nebula backup create` is writing to {self._store.url}. Wait until it has finished. "
                    f"If it was killed, wait {remaining_s:.0f} s or delete {self._store.url}/{name}"
                )
        self._store.delete(list(written_ms))

    def _renew(self) -> None:
        began = (time.monotonic(), time.time())
        self._store.put(self._name, b"")
        self._renewed = began

    def _keep_renewing(self) -> None:
        # A lease that has lapsed is not renewed: another command may have come and gone meanwhile.
        while not self._released.wait(RENEW_S) and self.is_valid():
            with suppress(StoreError):
                self._renew()

    def is_valid(self) -> bool:
        return max(time.monotonic() - self._renewed[0], time.time() - self._renewed[1]) < TRUSTED_S


class BackupBucket:
    """A backup in the folder `BUCKET_FOLDER` of an object store."""

    def __init__(self, store: ObjectStore) -> None:
        self.path = store.url
        self.store = store
        self._lease: BucketLease | None = None

    @contextmanager
    def write_lock(self) -> Iterator[None]:
        lease = BucketLease(self.store)
        with lease.held():
            self._lease = lease
            try:
                yield
            finally:
                self._lease = None

    def _check_lease(self) -> None:
        if self._lease is not None and not self._lease.is_valid():
            raise BackupFailed(f"the lock on {self.path} could not be renewed in time. Run the command again to resume")

    def names(self) -> list[str]:
        with store_errors():
            return [
                each.name.removeprefix(BUCKET_FOLDER)
                for folder in FOLDERS
                for each in self.store.list(BUCKET_FOLDER + folder)
            ]

    def read(self, name: str) -> bytes:
        with store_errors(f"{self.path}/{BUCKET_FOLDER}{name}"):
            return bytes(self.store.get(BUCKET_FOLDER + name))

    def write(self, name: str, data: bytes | bytearray) -> None:
        self._check_lease()
        with store_errors():
            self.store.put(BUCKET_FOLDER + name, data)

    def remove(self, names: Iterable[str]) -> int:
        """Remove files in the given order, so that no catalog outlasts its chunks."""
        removed = [BUCKET_FOLDER + name for name in names]
        for _folder, group in groupby(removed, lambda name: name.split("/")[1]):
            while batch := list(islice(group, MAX_DELETES_PER_REQUEST)):
                self._check_lease()
                with store_errors():
                    self.store.delete(batch)
        return len(removed)


def place_at(path: str) -> Place:
    """The tar file at `path` if its name ends with .tar, and the directory otherwise. It need not exist yet.

    :raises BackupFailed: there is something else.
    """
    if path.endswith(".tar"):
        return BackupFile(path)
    if os.path.exists(path) and not os.path.isdir(path):
        raise BackupFailed(f"{path} is a file: specify a directory, or a file whose name ends with .tar")
    return BackupDirectory(path)
