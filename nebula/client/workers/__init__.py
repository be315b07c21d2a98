"""The program's side of a worker: the threads or tasks that call its handler. `nebula.client.core.jobs` is the core's.

Like `nebula.client.base`, this is written once for all three clients. A job passes through the first three modules:

- `methods`: the public methods. They check their arguments, and run a pool.
- `pool`: takes jobs from a source, and ends each attempt with an outcome.
- `handler`: one call of the program's handler.
- `direct`: lets a lone handler fetch its next job itself.
- `superseded`: the occurrences of recurring schedules that a worker skips.
- `letters`: publishes dead letters.
"""
