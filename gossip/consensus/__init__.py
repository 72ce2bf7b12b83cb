"""The replication protocol: one replicated log per partition group.

A group has three replicas, each in the gossip process of a different node. The primary's worker executes
requests and submits the resulting changes as log entries. An entry is committed once two of the three
replicas have it on disk, and the backups' workers then apply it. A group can also have a single replica,
which is a majority by itself.

The protocol is Viewstamped Replication (VR) with a durable log. For a reader who knows Raft:

    primary, backup leader and follower
    learner         a replica outside the configuration. It copies the log and belongs to no quorum.
    view            a term. Its primary is fixed, `placement[view % 3]`, so there are no competing candidates.
    configuration   the ordered list of nodes that hold the group (`placement`). Configurations are numbered
                    like VR's epochs, and the number is part of the view: `view = config * 2**32 + number`.
    op, head        the index of a log entry, and that of the last one
    base            the op up to which the log has been truncated
    log_view        the view whose log a replica holds (VR's last normal view). Of two logs, the one with the
                    greater (log_view, head) is more up to date, whatever the view of its last entry. A new
                    primary need not have the best log: it fetches that log before the view starts.
    era             the recovery epoch: one history of the group. `cs-cluster recover` starts a new one.

Why this protocol
-----------------
* Entries travel over ZeroMQ PUB/SUB. One publish reaches both backups, but messages are dropped when a queue
  is full, a subscriber joins late or a connection breaks. Ordering, gap detection, acknowledgement and repair
  are therefore part of the protocol, and safety does not depend on delivery. In a large cluster, most
  publishes go only to the nodes of their groups (`gossip.workers.multicast`).
* A majority decides who is primary and what is committed, without relying on clocks: a paused process or a
  clock jump never produces two primaries that both commit. Only reads rely on clocks, and only on their rate
  (rule 12). `[replication] reads = "quorum"` removes that assumption too.
* PostgreSQL takes no part in these decisions and may be down. It is a fenced archive (`partition.archive`).
* Two steps of VR as it is usually described are unsafe, and are replaced here: diskless recovery can forget a
  promise (rule 8), and state transfer can discard acknowledged entries too early (rule 3).

Modules
-------
    protocol            messages between replicas, and effects for the shell; start here
    records             the records on disk, and the state that results from replaying them
    replica_host        all replicas of a node: the interface for the shell, generations, heartbeats
    replica             one replica of one group; see below
    replica_log         the in-memory log, and where two logs diverge
    leases              reads without a round trip to other nodes (rule 12)
    released            what a node remembers of the groups that it has left (rule 16)
    wire                the encoding of messages
    idle_bundles, outgoing, peer_generations, suspicion_backoff    helpers of the above

A `Replica` is a single state machine. Its sub-protocols all read and change the same view, status and log, so
they are layers of one class rather than separate objects. A layer calls only the layers below it, and extends
them by overriding their methods. From the top:

    replica             normal operation: Prepare, PrepareOk, commit, timers    rules 1, 2, 6, 12
    reconfiguration     the primary's part in changing the configuration        rule 13
    learner             learners; entering and leaving a configuration          rules 14 to 17
    recovery            bootstrap, lost disks, eras                             rules 8, 9
    view_change         suspicion, votes, the log of a new view                 rules 1, 2, 7
    repair              state transfer, atomic install, truncation              rules 3, 11
    worker_side         grants, delivery to the worker, handoff                 rules 4, 5, 6
    replica_state       the shared state; writing and sending

`recovery` and the layers below it are the protocol for a fixed configuration, and are best read first.

Everything here is a state machine without sockets, files, clocks or threads. For each event, the shell
(`gossip.workers.log_shell`) calls a method of `ReplicaHost` with the current time. At the end of a turn of
its event loop it calls `flush` and performs the effects that it returns. When a `Write` completes it calls
`written`. A message that depends on a write is created only then, so no message has to wait for a write of
the same flush. However many groups were active, a flush produces at most one write, one publish and one
message per peer.

State
-----
On disk, per group: the configuration, era, view, log_view, the base (an op and its view), and the entries
(op, the view in which the entry was created, checksum, payload). On disk, per node: its generation, which
increases at every start, and the highest known generation of each peer. In memory: the commit index, the op
that each peer has acknowledged, barrier numbers, and the status:

    BLANK           has no log: a first start, or a lost disk that has not been recognised yet
    FORMING         has the bootstrap record, and is waiting for the others to store it
    NORMAL          takes part in its view; the only status that acknowledges entries
    VIEW_CHANGE     has left a view, and the next one has not started here
    RECOVERING      has lost its log; neither votes nor acknowledges

`cs-cluster status` shows a learner as `following`.

Messages
--------
    Prepare         primary → backups: the entries after (prev_op, prev_view), the commit index and a barrier.
                    Without entries it is a heartbeat. The receiver appends them only if its log has prev_view
                    at prev_op.
    PrepareOk       backup → primary: durable up to `head`; the latest barrier; whether its worker is ready
    Fetch, Entries  repair: an outline of the requester's log → the entries after the common prefix
    ExitView        to all: a vote to leave the view
    JoinView        to the primary of a new view: an outline of the sender's log
    View            the new view has started, with the log up to `inherited`
    Higher, GetView "I am in a higher view" → "how did it start?" → View and Entries
    Recover, RecoverResponse, Form, FormOk    lost disks and bootstrap (rules 8, 9); leaving a group (rule 16)
    CurrentConfig   the reply to an earlier configuration: the current members, and where the last one ended

Every message names its group, era and view. A replica answers a lower view with Higher and otherwise ignores
it. The messages of one flush travel as a *bundle* that carries the sender's generation. A bundle with a lower
generation than the known one is dropped, and a higher generation is written to disk before its messages are
processed. A published bundle has a sequence number, its *beat*, and acknowledgements echo the last beat
received.

An `Outline` lists the op at which each view's entries start. A single primary wrote all entries of a view, in
order, so two logs that have the same view at an op are identical up to it, and the point where they diverge
is found in one round trip. A replica sends a peer at most one chunk of entries per flush, shared by all
groups. The requester asks again only if the reply brought progress.

While entries are frequent, one backup is enough to commit them. The next primary receives each entry at once,
and the other backup receives them in a batch with the next heartbeat, which goes to both. If the next primary
has not acknowledged everything that is committed, both receive each entry at once.

Heartbeats
----------
The heartbeats of all groups of a node form one bundle. The first node whose timer expires sends it, and the
others answer with their own heartbeats if those are nearly due, so each process wakes about three times per
`heartbeat_ms`. If a node has only one group, its entries also serve as heartbeats.

Heartbeats extend leases and reveal lost machines, and neither is urgent while the logs are nearly idle. A
node becomes *quiescent* when, for `quiesce_after_ms`, its workers have requested no barrier and have not
submitted entries `wake_submits` times within a second. Its heartbeat interval, and the silence after which it
is suspected, are then multiplied by `quiescent_factor`, which Prepare announces. That many submissions, a
barrier or a vote wake the node. Leases expire between quiescent heartbeats, so the first read after a pause
needs a barrier.

View changes
------------
1. A backup sends ExitView to all replicas if it receives no Prepare for `suspicion_ms`, or if the primary's
   process refuses connections. A primary that receives no acknowledgements does so too.
2. A replica that has the votes of a majority, counting its own, moves to the view above the highest vote. It
   writes a promise never to act in a lower view, and then sends JoinView to the new view's primary. At least
   one of the votes must be for the replica's own view or a higher one, because a node that was paused may
   find old votes in its sockets. A vote from a higher view is seconded at once, because its sender cannot
   return. Apart from votes, only View or a JoinView addressed to it moves a replica to a higher view; any
   other message from a higher view makes it send GetView.
3. Once a majority has joined, counting itself, the new primary picks the log with the greatest (log_view,
   head), fetches the entries that it lacks, and installs the log with the new log_view. When that is durable,
   it sends View.
4. The other replicas fetch the log at least up to `inherited`, install it, and become NORMAL. One that hears
   nothing from the new primary also sends GetView to the third replica, in case only that link is down.

A handoff (leadership transfer) starts at step 2. The old primary waits until a backup has all entries and a
ready worker, and then moves to that node's next view. A primary also hands off if it has no worker or its
disk is full.

Reconfiguration
---------------
The node gives every replica the target configuration (`ReplicaHost.set_target_config`). If it differs from
the current one, the primary reconfigures the group, and after a crash the next primary continues. For
example, to replace n3 with n4:

    learn       n4 copies the log as a learner; its worker loads the state and attaches
    drain       once that worker is ready (or n3 is long gone), the primary's worker drains, as in a handoff
    commit      the primary appends a reconfiguration entry that names n1, n2 and n4; n1, n2 and n3 commit it
    enter       n1, n2 and n4 record that they are in the next configuration, and join its first view
    release     n3 keeps its log until that view has started, and then deletes it (rule 16)

As in VR, and unlike Raft's joint consensus, the old configuration stops before the new one starts. It is
replaced as a whole, so one node can become three without passing through two, where a single failure would
stop the group. To clients, a reconfiguration looks like a handoff.

A replica that was offline hears a message from a later configuration, or receives CurrentConfig as a reply.
If its log has the reconfiguration entry, it enters that configuration at once. Otherwise it copies the log
from any replica that has entered, even one that was removed or is still waiting for the first view. Until it
has that log, it keeps working in the earlier configuration. If it did not, and the other replica failed, the
reconfiguration entry might be left on too few disks there.

Safety rules
------------
Code and tests cite these numbers. For each rule, a trace in `tests/simulation/directed*.py` fails if the rule
is broken.

1.  Quorums. Committing an entry and changing the view each need a majority. Inherited entries are committed
    by acknowledgements given in the current view; the log reported in a JoinView is not an acknowledgement.
2.  Write before send. Whatever a message promises is durable before it is sent: acknowledged entries, the
    view of a JoinView, the log of a View. (ExitView promises nothing.) A replica never acts in a lower view
    than it has promised, even after a restart. A primary that restarts leaves its view, because it may have
    published entries that never reached its disk, and would reuse their ops. Its vote alone makes the backups
    vote too.
3.  Atomic install. A log is replaced in one step. The new entries are staged, and then a single Install
    record with their checksum makes them the log. After a crash, staged entries without that record are
    ignored. No acknowledged entry is discarded before its replacement is complete. An install that becomes
    durable after its view has ended does not make the replica NORMAL.
4.  Inherit before executing. A new primary executes nothing (requests, timers, calls from other groups) until
    all inherited entries are committed and its worker has applied them. Otherwise a retried request would run
    twice.
5.  Fencing. A worker executes only under a grant, which is new for each start of the gossip process, each
    view and each attached worker. Submitted entries need the current grant and must continue the log;
    duplicates are skipped. A worker that loses its grant with uncommitted changes is replaced by a new
    process, because what plugins did in memory cannot be rolled back.
6.  Output commit. No effect of a request leaves the worker before it is committed, whether a reply, an event,
    a call or an archive row. Reads and error replies wait until the entries that they could have seen are
    committed, and until it is certain that no newer primary existed when they ran. A lease proves that (rule
    12), and so does a barrier (Raft's ReadIndex check) that was sent after they ran and that a backup has
    acknowledged in this view. Barriers include the generation, so that acknowledgements meant for an earlier
    process do not count.
7.  Suspicion may be wrong, and no timeout matters for safety. A primary that gets no acknowledgements stops
    its heartbeats. A process that was itself blocked does not count that time as silence of its peers. A vote
    expires after `suspicion_ms`, or when its sender takes part in the view again, so that two short pauses
    far apart do not end a view. Each short-lived view lengthens the next timeout (`suspicion_backoff`).
8.  Recovery. A replica that lost its disk first takes a new generation and waits until both peers have stored
    it, so that the messages it sent earlier are dropped. Both peers must then answer as NORMAL, and it
    installs the log of the one in the higher view. (If it is itself the primary of that view, it waits for
    the next view, because it may have published more than its peers received.) Only then does it vote and
    acknowledge. The new generation is the next multiple of 4,096, because the peers may have missed its last
    restarts. A node whose generation is too low is sent the known one; otherwise three nodes that all lost
    their disks would ignore each other. If such a node does have logs, its disk is stale, like that of a
    machine that has been replaced, and counts as lost. If two replicas lose their logs, recovery needs an
    operator.
9.  Bootstrap. A group starts with a bootstrap record that all its replicas store (BLANK, FORMING, then
    NORMAL), so an empty disk is never mistaken for a first start. The record contains the placement, which is
    never recomputed from cluster.toml; only rules 13 to 17 and `recover` change it. A replacement machine
    with an empty disk can take the old one's name. The only replica of a group has no peer to ask, so with an
    empty disk it bootstraps again. But a group that has ever had another configuration or era is never
    bootstrapped again, which each node learns from the others (`ReplicaHost.add_group`): its log is lost and
    needs `recover`. Otherwise a second history would reuse the ops of the first.
10. Damage on disk is never mistaken for absence. Only a record that is cut off by the end of the last file is
    ignored, since it was never reported as written. A damaged body makes its group RECOVERING, even if no
    other record of the group remains. A damaged header, or a damaged record of the node itself, makes all
    groups RECOVERING. A failed write or sync ends the process. With a full disk, a node refuses entries and
    hands its groups off, along with what their workers have already executed, which the backups commit. Space
    is reserved for view changes. Once that is used up, records wait in memory and do not count as written,
    and a vote makes the backups start the next view. A new primary whose disk is full passes the view to the
    node that has the best log.
11. Truncation. Entries are deleted only when the archive and all gateways have their contents, and the most
    recent ones are kept for replicas that were offline. A replica whose log ends below the others' base
    replaces its base and entries together, and its worker then loads a newer snapshot. If the archive is on
    one of the cluster's machines, the node's checkpoint must have them too, so that any majority can start.
12. Leases. A PrepareOk is also a lease promise: for the next `leases.PROMISE_S`, its sender helps no other
    primary to reply. For LEASE_S after a primary sent a beat that a backup has answered, no other worker
    releases a reply, and whatever its own worker reads is current. Another primary needs a majority, which
    includes either that backup or the old primary itself.
    * The lease counts from when the beat was sent, and the promise from when the answer was sent, which is
      later. The promise is 5 % longer, which is the tolerated clock drift. The lease is measured on the boot
      clock, which keeps running while a machine is suspended. A promise that lasts too long is harmless.
    * A failover does not wait for promises. A JoinView says how long its sender's promises still last. Until
      those and its own have expired, the new primary reports no commit to its worker, passes no barrier and
      gives no lease. Meanwhile, the worker builds the group and executes.
    * The outputs of inherited entries are sent at once. The worker with the old lease executed those entries
      itself, so none of its replies is older. If the log has entries from a later view than that of the
      promises, which some worker executed early, the grant waits too.
    * In a new era, FormOk and the opening of the group wait for the promises.
    * A promise ends early if the primary that holds it is heard in a later view. That primary ends its
      worker's lease before any such message leaves the node, and so does a gossip process when it starts.
      Promises to earlier primaries remain in force.
    * A replica that restarts has forgotten its promises, so it assumes one that lasts PROMISE_S. Beats
      include the generation, so that answers to an earlier process do not count.
    * The worker reads its grant and the end of its lease from shared memory
      (`connserver.cluster.activity_page`) after it has executed a turn. If the lease has expired or belongs
      to another grant, it requests a barrier, whose acknowledgement starts the next lease. If the gossip
      process has died, the lease simply expires.
    * The only replica of a group has a lease for as long as it has its grant.
    * Every replica gives promises, whatever `reads` is on its node, so the setting can change node by node.
    Leases are unsafe if a clock stops while its machine runs, or while a hypervisor has paused the machine.
13. A configuration ends with its reconfiguration entry. The primary appends that entry when its worker has
    drained and lost its grant, all earlier entries have committed, no earlier worker has a lease (rule 12),
    and a majority of the next configuration has the log. Only acknowledgements of a fresh barrier count
    towards that majority: one sent when the worker started to drain, and another after each Recover. If a log
    ends with a reconfiguration entry, committed or not, no replica appends to it and no worker gets a grant.
    Once the entry has committed, no lease is therefore in force, and the promises of rule 12 are void.
14. A replica enters a later configuration only with a log that is complete up to its start. Either it has the
    reconfiguration entry and knows that it has committed, or it copies the log of a replica that has entered.
    The copy, its log_view and the view that the other replica has promised take effect in one step. With the
    log alone, the replica would win view changes of the earlier configuration.
15. A message counts only if its sender is a member of the configuration of its view. A message from a learner
    or a removed node commits nothing, is no vote, passes no barrier, extends no lease and resets no timeout.
16. Leaving. A replica that is in neither the configuration nor the target stops acknowledging, and then sends
    Recover to the members. It drops its log only when the primary and a majority answer that they are NORMAL
    in one view and have no reconfiguration entry, or when a later configuration without it has started. A
    majority then has the log, and no reconfiguration relies on what this replica acknowledged, even before a
    restart. Otherwise a group that grows from one node to three could end up with its log on one disk. A
    replica that a reconfiguration entry names stays. A node remembers forever that it has left, or it might
    take part in a configuration that has ended. It also answers nodes that are in an earlier configuration,
    because if the current members lose their disks, no other node knows of the change.
17. A node that lost its disk learns its configuration only from replicas that have a log, and asks all nodes
    if its peers cannot help. It may have been in a configuration that its peers have not heard of. A replica
    that has a reconfiguration entry, committed or not, therefore answers as if it were in a view change: it
    restores no lost log (rule 8), and lets no learner with an empty disk start. Starting needs a majority
    that is NORMAL, which proves that no later configuration had started. A replica that was a learner before
    can enter one later; a node that lost its log in between must recover there.

Eras
----
When a majority has lost its logs, `cs-cluster recover` starts a new era on one node, either from the
surviving log with the greatest (era, log_view, head) or from the archive. The node writes one record, and no
message mentions the era until that record is durable: if a crash loses it, the old era must still be intact.
Replicas of an older era then discard their logs and join as at bootstrap, except that a majority is enough.
Afterwards, the nodes that serve in the new era raise the era of the group's row in PostgreSQL
(`gossip.archive_eras`).

The era starts on the latest configuration that the node knows. A replica can need `recover` although its own
log is intact: if every log with the reconfiguration entry that leads to that configuration is lost, no log
reaches its start.

Two operators can start an era at the same time. If both eras are on the same nodes, only one of them finds a
majority. After a reconfiguration they may be on different nodes, so the numbers of such eras depend on their
nodes, and the greater era ends the other (`Recovery._next_era`).

Durability
----------
`[replication] durability` defines "durable" and "on disk":

    process     `write()` has returned. Nothing is lost if any number of processes are killed at once, or if
                one node loses power. After a reboot without a clean shutdown, which the kernel's boot id
                reveals, a node distrusts its log and recovers from its peers. Three logs that agree prove
                nothing, since all can lack the same tail although two had acknowledged it. However, a log
                that has been idle for ten seconds is synced and marked complete until the next write, so a
                cluster that is idle when all its machines lose power restarts without an operator.
    power       `fdatasync()` has returned. Nothing is lost if all nodes lose power at once.

Records that must survive in either mode (the generation after a lost disk, bootstrap, eras, changes of
configuration) are always synced.
"""
