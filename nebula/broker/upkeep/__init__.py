"""Background log maintenance: retention, compaction, scrubbing for bit rot, and expiry of producer state.

All of it runs alongside the traffic, in short steps, on its own threads.

- `upkeep`: assembles the package; start here.
- `retention`, `compaction`: the periodic rounds that choose the next log. `cleaner` carries out their decisions.
- `scrubber`: finds bit rot before a reader does.
- `producer_expiry`: drops the state of inactive producers.
- `backlogs`: measures the work that waits, and reports a backlog that grows.
- `growth`: measures how topics grow, and predicts when the disk will be full.
- `deleted_jobs`: counts the unfinished jobs that retention deletes.
"""
