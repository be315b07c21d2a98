"""`nebula doctor`: checks a cluster, and says what to do.

Each check yields findings (`findings`), and the first finding is the verdict. Decisions depend on the fields of reports
and findings, never on their wording.

- `command`: the options, the summary and the exit status. `bundle`: the archive for a bug report.
- `diagnosis`: repeats the checks while the cluster's state is changing.
- `cluster_checks`, `node_checks`: one round of checks. `kafka`: the checks for brokers that have no reports.
- `security`, `load`, `failures`, `restricted_queues`, `largest_topics`: the checks of one subject each.
"""
