"""Views: a topic as a mapping that is loaded, and stays current.

- `reading`: one pass over a topic, in the core. It knows how current it is, and when it cannot be continued.
- `contents`: the last record or the folded state of each key.
- `view`: the mapping. A thread or task of the program moves records from the pass to the contents.

Rules:

1. Contents belong to one pass. If that may have missed a record, a second pass fills new contents, which replace the
   first in one step. A program never sees a view that is half loaded.
2. A position advances after its records are applied, and is read before a value. So a value is never older than the
   position that goes with it.
3. A record that cannot be decoded or folded makes each read of its key fail, and affects no other key.
"""
