"""What the nodes of a secured cluster prove to each other.

All of it is derived from one secret that every node of the cluster has. So a node needs nobody else to make its certificate, and nodes that
start at the same time trust each other from the first byte.

- `secret`: the file with the secret, and keys derived from it.
- `authority`: a certificate authority, computed from the secret, and the certificates that it issues.
- `client_trust`: the certificates that clients see.
- `own_certificates`: those that the operator has from an authority, in files. `watched_files` reads them again when they change.
- `certificate_files`: reads certificates and keys from files.
- `token`: what a new node is given, so that it gets the secret by itself.
- `stage`: how far a node is on the way from an open cluster to a secured one.
- `node_trust`: what this node shows to others, and whom it believes: TLS between nodes.
"""
