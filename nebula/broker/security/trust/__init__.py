"""Mutual authentication between the nodes of a secured cluster.

Everything is derived from one secret that all nodes share. So a node issues its own certificate, and nodes that start
at the same time trust each other immediately.

- `secret`: the file with the secret, and keys derived from it.
- `authority`: a certificate authority, computed from the secret, and the certificates that it issues.
- `client_trust`: the certificates that clients see.
- `own_certificates`: certificate files that the operator provides. `watched_files` reloads them when they change.
- `certificate_files`: reads certificates and keys from files.
- `token`: join tokens, with which a new node obtains the secret.
- `stage`: a node's progress from an open cluster to a secured one.
- `node_trust`: TLS between nodes, with this node's certificate and trust roots.
"""
