"""The disks of a storm's nodes: file system images that can lose their power or fill up."""

import fcntl
import os
import shutil
import subprocess

SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, b"\x02\0\0\0"
"""EXT4_IOC_SHUTDOWN and EXT4_GOING_FLAGS_NOLOGFLUSH of Linux's fs/ext4/ext4.h.
What was not synced is lost, and every call fails."""
IMAGE_BYTES = 400 << 20
"""Bytes of an image. Its file takes only as much as was written."""


class DiskImage:
    """One node's disk: an ext4 image that is mounted at its data directory, and can simulate a power loss."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._image = f"{path}.ext4"
        self.make()

    def make(self) -> None:
        """Begin with an empty file system."""
        with open(self._image, "wb") as file:
            file.truncate(IMAGE_BYTES)
        _run(
            "mkfs.ext4",
            "-q",
            "-F",
            "-m",
            "0",
            "-J",
            "size=8",
            "-E",
            "lazy_itable_init=1,lazy_journal_init=1",
            self._image,
        )
        self.mount()

    def mount(self) -> None:
        os.makedirs(self._path, exist_ok=True)
        _run("mount", "-o", "loop", self._image, self._path)
        shutil.rmtree(os.path.join(self._path, "lost+found"), ignore_errors=True)

    def unmount(self) -> None:
        _run("umount", self._path)

    def remount(self) -> None:
        """Mount the image again, with only the data that has reached the disk."""
        self.unmount()
        self.mount()

    def cut_power(self) -> None:
        """Lose everything that was not synced. Until it is mounted again, every call fails."""
        descriptor = os.open(self._path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.ioctl(descriptor, SHUTDOWN, WITHOUT_FLUSH)
        finally:
            os.close(descriptor)

    def fill(self) -> None:
        """Fill the disk. Space that a node releases meanwhile stays free."""
        usage = os.statvfs(self._path)
        free = usage.f_bavail * usage.f_frsize
        with open(self._filler, "wb") as file:
            filled, step = 0, free
            while step >= 4096:
                try:
                    os.posix_fallocate(file.fileno(), filled, step)
                    filled += step
                    step = free - filled
                except OSError:  # the file system needs some blocks to describe the file
                    step //= 2

    def free_space(self) -> None:
        os.unlink(self._filler)

    @property
    def _filler(self) -> str:
        return os.path.join(self._path, "somebody-elses-file")

    def preserve_files(self) -> None:
        """Put the files into an ordinary directory, where they outlast the storm."""
        shutil.copytree(self._path, f"{self._path}.kept")
        self.unmount()
        os.rmdir(self._path)
        os.rename(f"{self._path}.kept", self._path)
        os.unlink(self._image)


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True, timeout=60)
