"""Record batches in the client.

- `building`: builds and reads batches, and defines `Message`.
- `committed_batches`: prepares batches for backups and mirrors.
"""
