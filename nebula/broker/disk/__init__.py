"""Files on a real disk: opened within a limit of descriptors, written while there is space, and made durable in rounds.

`nebula.storage` says what is in the files and asks for a `Disk`; this package implements it. The rule that matters here: a sync that
failed once is final. Nothing is acknowledged after it.

- `data_directory`: a node's directory, its lock, and the threads that work on it.
- `files`: the `Disk` and `File` of `nebula.storage.disk` on the real file system, and the lock on a data directory.
- `system`: what all of it asks of the operating system, real or simulated.
- `commit`: one round of syncs for many requests, and the thread for files that nobody waits for.
- `descriptors`: which files are open. `space`: what happens on a full disk.
- `offline`: reads the files of a partition without a node, and changes nothing.
"""
