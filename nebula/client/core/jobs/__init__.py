"""The life cycle of a job: any record that a worker or Celery handles, from a consumer group or from a queue.

A *source* fetches jobs into its backlog. A handler takes one, starts it, and ends the attempt with one call,
`JobSource.settle`, and one outcome. The source turns that outcome into a commit or an acknowledgement::

                take           start             settle(JobOutcome)
    WAITING ----------> TAKEN -------> RUNNING ---------------------------------> SETTLED
                          ^               |                                          ^
                     take |               | settle(NextAttempt)                      |
                          |               v                 it waits in the broker   |
                       RESUMED       RESCHEDULING -----------------------------------+
                          ^               |
        the pause is over |               | it waits in the worker
                          +---- PAUSED <--+

A job that is not running is also settled, as returned, when its partition moves or its worker stops.

After a failure, `policy.decide` says whether the job gets another attempt or becomes a dead letter, and
`policy.choose_wait` says where it waits. Both are pure, and no other code has a rule about retries. The broker has one
of its own: `nebula.cluster.shares.partition` archives a queue's job that is rejected, or keeps crashing its workers.

Rules:

1. A job is finished only after its handler has returned, or its dead letter or its retry is stored.
2. Only the holder of a job changes its state: the backlog while it waits, and otherwise whoever has taken it.
3. A job has one `AttemptHistory`. Commits, retry records and delivery counts only carry it to the next worker.

- `job`: a job, its states and its outcomes.
- `policy`: the decisions about a failed attempt.
- `source`: the base of the two sources, with all that workers and Celery call.
- `backlog`: the order in which handlers get jobs.
- `group_source`: the source for a consumer group, which commits its `progress`. `second_reader` fetches the records
  of waiting keys again, and `orders` what an operator wants done with them.
- `queue`: the source for a share group, from which loops take their jobs too.
- `dead_letters`: the form of a dead letter; `resending` sends them back.
- `tracebacks`: the text of a failure, for its dead letter and for the log.
"""
