"""The cluster secret in a running node: what it protects, how joining nodes obtain it, and how it is rotated.

- `node_security`: what a node derives from the secret at startup, join tokens, admin's password, and the security report.
- `rotation`: the nodes replace the secret by themselves, step by step.
"""
