"""The client's connections to a cluster.

- `network`: what the core needs of its host.
- `apis`: the requests that the client makes.
- `connection`: one connection.
- `cluster`: all connections, with metadata and retries.
"""
