"""The secret of the cluster while a node runs: what it opens, who is given it, and how it is replaced.

- `node_security`: invitations, the password of the user admin, and how well the node is secured. Begin here.
- `secured_start`: what a node makes of the secret before it listens.
- `rotation`: the nodes replace the secret by themselves, step by step.
"""
