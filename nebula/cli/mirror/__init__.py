"""`nebula mirror`. The nodes copy and compare the records; see `nebula.broker.mirrors`.

- `command`: the subcommands and their options.
- `promotion`: the steps of a promotion and of a deletion.
- `requests`: the reports and orders. `status_text`: formats a mirror's status.
"""
