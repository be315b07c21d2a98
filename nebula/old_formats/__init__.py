"""The stored formats of earlier releases, and their conversion to today's. No other package knows them.

A function here takes what was read from a file or an object, in any format, and returns today's. Nothing here writes or
imports a reader: the code that owns a format calls in, and then sees only the current one.

    identity.py     `identity.json`
    controller.py   the controller's snapshots
    replay.py       the rules by which the controller's old commands are replayed
    logs.py         the files of a partition's log
    backups.py      the catalogs of backups
    configs.py      the described defaults of topics

A cluster whose level is below `nebula.levels.OLDEST` is migrated when its nodes start. Each step can be repeated, so a
crash at any moment loses nothing:

1. A node refuses to start while a peer runs an older release (`broker/lifecycle/older_peers.py`).
2. It writes `OLDEST` into its identity. From then on, older releases refuse its directory.
3. Once the controller has a quorum, the node converts the schema registry's settings and finalizes `OLDEST`
   (`broker/control/cluster_level.py`). Until then it is not ready, and clients wait.

Files are not rewritten for the migration. Each gets today's format when it is next written, which may be never, so the
readers stay.
"""
