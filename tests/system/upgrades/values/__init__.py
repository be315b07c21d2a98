"""Fills a data directory with a release, and reads its values back.

- `steps`: what is stored.
- `player`: runs steps with the code of one release.
- `runs`: the node, and the records and offsets that it has stored.
- `comparison`: finds the differences.
"""
