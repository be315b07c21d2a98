"""Fills a data directory with a release, and reads its values back.

- `steps`: what is stored.
- `player`: runs steps with the code of one release.
- `runs`: the node.
- `contents`: prints what the node has stored, with the client of one release.
- `comparison`: finds the differences.
"""
