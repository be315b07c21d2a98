"""Calls between nodes: how they are declared, served and made. `network` carries them.

Each call is declared once, in a module such as `broker/control/calls.py` of the package that serves it,
by a function without a body:

    @peer_call("is_blank", READ_ONLY)
    def is_replica_blank(group: GroupID, /) -> bool:
        \"\"\"Whether the receiver's replica has never been a member of its group.\"\"\"

    is_replica_blank.serve(peer_calls, handler)
    is_blank = await peer_calls.ask(node, is_replica_blank, group)

The type checker compares both ends with the declaration.

Rules that must not be broken:

1. A call has the same outcome on this node as on another: the same types, and the same declared errors.
2. A call only reads, or its declaration names the number by which the receiver recognizes a late or repeated copy.
   `docs/rules.md` has the call rules.
3. The name and the JSON form of a released call never change. A new form is a new call.

- `declaration`: `PeerCall`, and the checks of late copies that the transport makes.
- `json_types`: validates JSON values against type annotations, and restores their tuples.
- `errors`: the errors of calls, and how a refusal travels.
- `peer_calls`: one node's handlers, and the methods that make calls.
- `retries`: repeats a call while its receiver's role moves.
- `transport_calls`: the calls that the transport itself needs.
"""
