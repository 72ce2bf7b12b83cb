"""What a worker does as primary of its group, and how it applies the log as a backup.

Begin with `primary`: input arrives through `inbound_streams`, `intake` executes it, and `commit_queue` holds
each output back until the log entry that caused it has committed. `parcel_delivery` sends calls to other
groups, and `backup` applies the entries of another primary.

How outputs reach gateways exactly once:

* Streams between a gateway and a worker are numbered in both directions, per gateway boot and grant
  (`connserver.cluster.stream`), because ZeroMQ loses what is in flight when a connection breaks.
* Every replica keeps the outputs of committed entries until their gateway has confirmed them
  (`retained_outputs`). A gateway opens its stream with the op of the last outputs it received, and gets
  exactly those after it, also from a new primary.
* What is kept is bounded. If a gateway is too far behind, its clients are told to resume their sessions
  (`gateway_outputs`).
* Outputs of different groups have no common order.
"""
