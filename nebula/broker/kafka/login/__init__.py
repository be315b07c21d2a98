"""How a client says who it is, before anything else is done for it (SASL: KIP-43, 152, 255, 368).

Begin with `machine`: one connection's way from its first frame to a principal.

- `logins`: what all connections of a node share: the mechanisms, and what they are checked with. Who fails too often has to wait.
- `passwords`: what a cluster keeps of them.
- `exchange`: what every mechanism does. `scram` is the one that clients should use. `plain` checks the same passwords.
- `bearer`: tokens of an identity provider, whose keys `provider` has.
- `tokens`: delegation tokens, with which programs log in as a user.
"""
