"""The console's API as types: what each path below /api answers, with a line about each field.

The broker's console returns these types, so that mypy holds it to them, and `reference` writes the manual's page of them.

- `lists`: what all answers and all lists have.
- `cluster`: the overview, the nodes, what may be stopped, what happened lately. `partitions`: who leads, now and in the past.
- `topics`, `groups`: lists, and one of each. `access`: users and their rights. `records`: the lines of a search.
- `changes`: what actions answer, and what is broken on purpose.
- `events`: streams of what happens and of answers that change, and errors.
- `paths`: which path answers with what, and its parameters. `reference`: the manual's page.

Rule: a field that was released stays, with its name and its meaning. New ones may come. `None` says that a value is not known.
"""
