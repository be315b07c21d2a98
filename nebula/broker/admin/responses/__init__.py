"""The console's API as types: the response of each path below /api, with a line about each field.

The broker's console returns these types, so that mypy holds it to them,
and `make reference` writes the manual's page of them.

- `lists`: the fields of all responses and all lists.
- `cluster`: the overview, the nodes, what may be stopped, recent changes. `partitions`: current and past leaders.
- `topics`, `groups`: lists, and one of each. `access`: users and ACLs. `records`: the lines of a search.
- `tiers`, `mirrors`: tiered storage, and mirrors of other clusters. `schedules`: scheduled records.
- `changes`: the responses of actions, and injected faults.
- `events`: streams of events and of changing responses, and errors.

Rule: a field that was released stays, with its name and its meaning. New ones may be added.
`None` means that a value is unknown.
"""
