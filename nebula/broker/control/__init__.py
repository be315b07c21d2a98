"""What the controller's log tells this node to do, and what this node knows of the cluster.

The controller is Raft group 0; its log holds the cluster's state (`nebula.cluster`). Every node follows it.

- `membership`: joins the parts of this wing: it makes this node known, announces what it leads, and gives up what it should not keep.
  Begin here.
- `identity`, `cluster_formation`: who this node is, and how an empty one founds or joins a cluster.
- `securing`: whether a node that starts belongs to a secured cluster, and which secret it has. A new node gets it with a token.
- `controller`: applies the log, and submits commands from any node.
- `view`: the cluster as this node sees it: nodes, topics, who leads what. `cluster_listener`: what other wings hear of topics.
- `creation`, `change_refusals`: plans of new topics, and why a change is refused. `producer_ids`: ids from the controller, in blocks.
- `assigned_replicas`, `replica_mover`: replicas are opened and moved as the state says.
- `maintenance`: the operator's orders to drain a node and to recreate a lost partition.
- `cluster_level`: which releases the nodes run, and what the cluster may use.
- `links`: what all of these must know of the links to the other nodes.
"""
