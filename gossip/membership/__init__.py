"""Which nodes are alive, where the groups are placed, and the routing table made from that.

`membership` detects failed nodes; `node_records` replicates what each node reports about itself, and
`cluster_state` combines both. `routing` computes the routing table from it, and `publisher` and
`route_updates` send it. `bootstrap` and `placement` decide at the first start which nodes hold each group,
and `moves` which group moves when the nodes change; `node_folder` stores where they are. `links` moves
primaries away from nodes that cannot reach each other. `peer_links` connects the nodes, and `peering` decides
which of them this one accepts, by what they say first (`announcement`). `duplicate_node` finds out whether
another machine has the name of this node.
"""
