"""The network layer: sockets, frames, links between nodes, and gossip.

This package transports messages and makes no decisions about them.

- `listeners`: every address that this node listens on.
- `transport`: zero-copy frames over TCP. `host_names`: nodes that are addressed by host name.
- `peers`: the links between nodes. `outgoing_calls`: the calls in flight on one. `link_monitor`: finds cut links, and
  relays calls. `call_order`: refuses late and repeated calls. `tls`: TLS over a connection. `port_probe`: tests whether
  a port accepts connections.
- `hello_order`: which hello of a node is its latest. `waiting_frames`: a peer's frames that wait for a time slice.
- `bulk_queues`: how much waits on the connections that carry appends.
- `private_names`: the private names of Twisted that these modules rely on.
- `peer_frames`: the format of frames between nodes. `calls`: the exchange of statuses.
- `tls_or_plain`: a port that accepts both TLS and some plaintext connections.
- `gossip`: `nebula.gossip` over UDP. `foreign_peers`: peers that belong to another cluster. `duplicate_names`: two
  processes with the same node name.
"""
