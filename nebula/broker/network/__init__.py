"""Bytes to and from others: sockets, frames, the links between nodes, gossip.

This wing carries messages and decides nothing about them.

- `listeners`: every address that this node listens on.
- `transport`: frames over TCP without a copy. `host_names`: nodes that are known by name.
- `peers`: the links between nodes. `tls`: TLS over a connection.
- `private_names`: the private names of Twisted that these modules rely on.
- `peer_frames`: the JSON that they carry. `peer_calls`: the table of calls that this node answers to others.
- `tls_or_plain`: a port that takes connections with TLS, and some without.
- `gossip`: `nebula.gossip` over UDP. `foreign_peers`: peers that belong to another cluster. `duplicate_names`: two that
  have one name.
"""
