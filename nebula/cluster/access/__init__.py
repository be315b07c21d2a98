"""Access control: the part of the cluster's state that holds users, ACLs, quotas and tokens.

Each module has one kind of row, with its commands, their decoders, and the register that stores the rows. `register.py`
combines the registers.

- `users`: the stored credentials of users.
- `acls`: ACLs and their evaluation. `retry_topics`: the permissions that a retry topic has from its group.
- `letter_topics`: the permission to read the copies in a dead letter topic.
- `auth_modes`: whether the cluster requires authentication.
- `quotas`: limits for users, client IDs and addresses.
- `tokens`: delegation tokens, with which programs authenticate as a user.

To add a kind: write its module, list its commands and decoders in `nebula.cluster.commands`, and its register in
`register.py`.
"""
