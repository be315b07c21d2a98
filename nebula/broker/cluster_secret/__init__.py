"""The secret of the cluster while a node runs: what it opens, who is given it, and how it is replaced.

- `node_security`: what a node makes of the secret at its start, invitations, the password of admin, and how well it is secured.
- `rotation`: the nodes replace the secret by themselves, step by step.
"""
