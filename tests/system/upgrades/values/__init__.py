"""The compatibility gate: the same commands, requests and programs give the same values under each release and
under the checkout.

For each release:

1. The release fills the data directory of one node (`steps.FILLING`).
2. The release runs `steps.OBSERVING`, and its own manual and examples, on a copy of that directory.
3. The checkout finalizes the upgrade of another copy, and runs the same steps. Both runs use the same ports and paths.
4. After each run, the checkout's client reads all records and committed offsets.

These results are *machine-readable*, and are compared:

- exit statuses, error codes (NEB-…), HTTP statuses and media types;
- standard output of `-o json`, `csv` and `ndjson`, of `consume`, of `schema register` and `schema show`,
  and of programs;
- response bodies, and the names, types and labels of metrics;
- the partition, offset, timestamp, key, value and headers of each stored record,
  and the committed offsets of each group.

Wording is not compared: standard error, tables for people, help texts, and the JSON fields in `expected.WORDING`.

A difference passes if it is an addition: a new JSON field, a new row of a list with names, a new `dead.` header of a
dead letter, or a step that the release does not support. A field inside a record's key or value is data, so a new one
is no addition. Every other difference needs a row in `expected`.

Where 0.2.0 and 0.3.0 conflict, a step names the option that selects the older behavior.
The checkout uses the option only for the comparison with those older releases, so both behaviors are checked.

Beside this package, `test_classes` compares how classes are read and written,
and `test_released_tests` runs the client tests of releases. `steps.of_reserved_names` finds the names of topics and
headers that the checkout has reserved since a release, and uses them as a program of that release could.

- `steps`: what is run. Add a step for each new command, route or option; it is compared from the next release on.
- `expected`: corrected results, and values that vary from run to run.
- `player`: runs steps with the code of one release.
- `runs`: the node, the data directory and the stored records of each run.
- `comparison`: finds the differences.
"""
