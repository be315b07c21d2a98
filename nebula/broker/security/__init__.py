"""A node's security: who may connect to it, and what each may do.

- `clients`: the authentication and authorization of clients, and the audit log.
- `trust`: the keys, certificates and join tokens that are derived from the cluster secret. It needs no running node.
- `cluster_secret`: the secret in a running node: how joining nodes obtain it, and how it is rotated.
"""
