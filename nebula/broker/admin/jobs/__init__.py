"""The jobs of a group, one by one: for the console, `nebula job` and the Python client.

No table of jobs exists. Each state is read where it is stored, by the leader of that partition:

    ready, running      the group's partitions, by its share state or by its commit
    retrying            the same, and the schedules of a queue's retry topic
    dead                the dead letter topics, from the progress of their resends on

- `listing`: the handler of /api/jobs/GROUP, which joins the leaders' parts into a page. Begin here.
- `reading`: one leader's part. `worker_waits`: the waiting keys and finished records of a consumer group.
- `actions`: the steps that run and discard jobs. The client's core asks for them, also on behalf of the console.
- `discarding`: one leader's step of a discard. `worker_orders`: the same for a consumer group's running workers,
  with its `calls`.
- `operations`: serves the lists and the actions over the clients' port.
"""
