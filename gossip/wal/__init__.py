"""The write-ahead log of a node: one sequence of segment files shared by the replicas of all its groups.

Start with `encoding`, which defines the format and detects damage, without I/O. `tracker` knows which
segments are still needed, `files` stores them, `writer` decides whether a write happens in the event loop or
in a thread, and `diagnostics` has the messages for the operator. `gossip.consensus.records` defines what the
records mean.
"""
