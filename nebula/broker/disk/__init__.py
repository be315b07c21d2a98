"""Files on a real disk: descriptor limits, disk space and group commit.

`nebula.storage` defines the file formats and the interface `Disk`, which this package implements.
A failed sync is final: nothing is acknowledged after it.

- `data_directory`: a node's directory, its lock, and the threads that work on it.
- `files`: the `Disk` and `File` of `nebula.storage.disk` on the real file system, and the lock on a data directory.
- `system`: the interface to the operating system, real or simulated.
- `commit`: one round of syncs for many requests. `sync_modes`: where a round runs.
- `file_thread`: the threads for files that no request waits for.
- `descriptors`: which files are open. `space`: what happens on a full disk. `probe`: checks an idle disk.
  `slow_syncs`: finds a slow disk. `deleted_files`: frees the space of large files on a thread.
- `offline`: reads the files of a partition without a node, and changes nothing.
"""
