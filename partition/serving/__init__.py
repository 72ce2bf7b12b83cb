"""What a worker does as the primary of its group, and how it applies the log as a backup.

Start with `primary`: input arrives through `inbound_streams`, `intake` executes it, and `commit_queue` holds
each output back until the log entry that caused it has committed. Under load, users take turns in
`request_queue`. `outbox_delivery` sends calls to other groups, and `backup` applies the entries of another
primary. `quarantine` refuses the requests that have crashed or hung workers, and `commands` answers
operators. `tick_timer` schedules the ticks, `split_attempts` waits until the group can be split, and
`drain` names the stages in which a grant ends.

Outputs reach gateways exactly once:

* Messages between a gateway and a worker are numbered in both directions, per gateway boot and grant
  (`connserver.cluster.stream`), because ZeroMQ loses in-flight messages when a connection breaks.
* Every replica retains the outputs of committed entries until their gateway has acknowledged them
  (`retained_outputs`). A gateway opens its stream with the op of the last outputs that it received, and gets
  exactly the later ones, even from a new primary.
* A resent request does not run if its reply is already on its way (`resent_requests`).
* Retention is bounded. If a gateway falls too far behind, its clients are told to resume their sessions
  (`gateway_outputs`).
* Outputs of different groups are not ordered relative to each other.
"""
