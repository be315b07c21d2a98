"""Security between the nodes of a cluster. Clients are authenticated and authorized in `kafka/auth`.

- `trust`: the keys, certificates and join tokens that are derived from the cluster secret. It needs no running node.
- `cluster_secret`: the secret in a running node: how joining nodes obtain it, and how it is rotated.
"""
