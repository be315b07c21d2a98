"""A node's log in a file that other programs rotate."""

import os
import shutil
import signal

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.logs import append_only, shared_log_file

TIER = "quick"


class SharedLogFileTests(SynchronousTestCase):
    """What logrotate does."""

    def setUp(self) -> None:
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.getsignal(signal.SIGUSR1) or signal.SIG_DFL)
        folder = os.path.abspath(self.mktemp())
        os.mkdir(folder)
        self.path = os.path.join(folder, "node.log")
        self.file = shared_log_file(self.path)
        self.addCleanup(lambda: self.file.close())
        self.file.write("one\n")

    def read(self, path: str) -> bytes:
        with open(path, "rb") as file:
            return file.read()

    def test_moved(self) -> None:
        """If this failed, the node would go on to write into the old file, which logrotate packs and deletes."""
        os.rename(self.path, self.path + ".1")
        self.file.write("two\n")
        self.assertEqual((self.read(self.path + ".1"), self.read(self.path)), (b"one\n", b"two\n"))

    def test_emptied(self) -> None:
        """If this failed, the file would begin with as many zeros as there were letters before `copytruncate`."""
        shutil.copy(self.path, self.path + ".1")
        os.truncate(self.path, 0)
        self.file.write("two\n")
        self.assertEqual(self.read(self.path), b"two\n")

    def test_rotated_by_length(self) -> None:
        """If this failed, a log that nobody rotates would grow without end,
        or be cut into pieces beside logrotate's."""
        self.file.rotateLength = 4
        self.file.write("two\n")
        self.assertEqual(self.read(self.path), b"two\n")
        os.rename(self.path, self.path + ".old")
        for _ in range(3):
            self.file.write("more\n")
        self.assertEqual(self.read(self.path), b"more\n" * 3)

    def test_no_place_for_a_new_one(self) -> None:
        """If this failed, the node would stop to log while the folder is missing."""
        folder = os.path.dirname(self.path)
        os.rename(folder, folder + ".old")
        self.file.write("two\n")
        os.mkdir(folder)
        self.file.write("three\n")
        self.assertEqual(self.read(folder + ".old/node.log"), b"one\ntwo\n")
        self.assertEqual(self.read(self.path), b"three\n")

    def test_standard_error_in_a_file(self) -> None:
        """If this failed, `2> node.log` would be full of zeros after `copytruncate`."""
        path = self.path + ".err"
        with open(path, "w") as stream:
            append_only(stream)
            for text in ("one\n", "two\n"):
                os.truncate(path, 0)
                stream.write(text)
                stream.flush()
        self.assertEqual(self.read(path), b"two\n")
