"""Authentication (SASL: KIP-43, 152, 255, 368), authorization and the audit log.

- `authentication`: each connection's state machine, the mechanisms and credentials that connections share, and the
  lockout after repeated failures. Start here.
- `cluster_auth`: makes every node require authentication if its cluster does.
- `passwords`: the stored form of passwords. `stored_credentials`: exports and restores that for backups.
- `exchange`: the interface of a SASL mechanism. `scram` is the recommended mechanism.
- `plain`: SASL/PLAIN, and the queue of password checks.
- `bearer`: OAuth tokens and the identity provider's keys.
- `tokens`: delegation tokens, with which programs authenticate as a user.
- `authorizer`: evaluates the ACLs. `nebula.broker.kafka.request_checks` says which ones each API requires.
- `audit`: the audit log.
"""
