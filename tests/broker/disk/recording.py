"""Real files whose syncs are only recorded, so that a test neither waits for them nor depends on the file system."""

import os
from types import SimpleNamespace
from unittest.mock import Mock

from nebula.broker.disk.system import FileCalls, RealSystem


class RecordingSystem(RealSystem):
    """`sync` is called with the inode number of each file or directory that is synced."""

    def __init__(self):
        self.sync = Mock()
        self.files = SimpleNamespace(**{name: getattr(self.files, name) for name in vars(FileCalls) if name[0] != "_"})
        self.files.fsync = self.files.fdatasync = lambda fd: self.sync(os.fstat(fd).st_ino)
        self.syncfs = self.syncfs_from_now = self.start_writeback = self.drop_cached = lambda *_where: None
        self.sync_existing = self.write_back_existing = lambda _paths: 0

    def has_synced(self, path):
        return (os.stat(path).st_ino,) in [each.args for each in self.sync.call_args_list]
