"""The cluster secret in a running node: what it protects, how joining nodes obtain it, and how it is rotated.

- `node_security`: what a node derives from the secret at startup. It assembles the other modules.
- `invitations`: join tokens. `first_credentials`: admin's password. `security_report`: the report for `nebula doctor`.
  `report_types`: its fields.
- `rekeying`, `previous_certificate`: new keys and certificates in a running node.
  `distrust_check`: notices that others reject its keys.
- `rotation`: the nodes replace the secret by themselves, step by step.
- `calls`: the calls between nodes that this package serves.
"""
