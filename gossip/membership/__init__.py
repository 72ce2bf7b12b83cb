"""Which nodes are alive, and what each of them reports about itself.

`membership` is the failure detector, helped by `duplicate_node`. `clocks` keeps the cluster's time.
`node_records` spreads each node's record to the others, and `local_reports` collects what this node's
gateways and supervisor contribute to its own. `cluster_state` combines the states and records of all nodes.
`pacing` and `relay` limit the rate and the size of heartbeats in large clusters.
"""
