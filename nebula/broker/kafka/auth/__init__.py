"""Authentication (SASL: KIP-43, 152, 255, 368), authorization and the audit log.

- `authentication`: one connection's way from its first frame to a principal, and what all connections of a node share: the
  mechanisms, and what
  they are checked with. Who fails too often has to wait. Begin here.
- `passwords`: what a cluster keeps of them.
- `exchange`: what every mechanism does. `scram` is the one that clients should use.
- `bearer`: tokens of an identity provider, and its keys.
- `tokens`: delegation tokens, with which programs log in as a user.
- `authorizer`: decides by the ACLs. `request_checks`: the ACLs that each API requires, and the response to a denied request.
- `audit`: the audit log.
"""
