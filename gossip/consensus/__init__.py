"""The replication protocol: one replicated log per partition group.

A group has three replicas, each in the gossip process of a different node. The worker of the primary executes
requests and submits what they changed as log entries. An entry is committed once two of the three replicas
have it on disk; then the workers of the backups apply it. A group can also have one replica, which is a
majority by itself.

The protocol is Viewstamped Replication with a log on disk. For a reader who knows Raft:

    view        a term. Its primary is fixed, `placement[view % 3]`, so replicas do not compete for it.
    roster      the nodes that hold the group, in order (`placement`). It changes while the group serves, and
                each has a number: `view = roster * 2**32 + number`.
    op          the index of a log entry
    log_view    the view whose log a replica holds. The better of two logs is the one with the greater
                (log_view, head), whatever the view of its last entry. A new primary need not have the
                best log: it fetches it before the view begins.
    era         a history of the group. Only the operator's `cs-cluster recover` begins a new one.

Why this protocol
-----------------
* Entries travel by ZeroMQ PUB/SUB, where one publish reaches both backups, but which drops messages when a
  queue is full, a subscriber is late or a connection breaks. So order, gaps, acknowledgements and repair are
  part of the protocol, and safety does not depend on delivery.
* A majority decides who is primary and what is committed. No clock has to be right for that: a paused process
  or a clock that jumps never leads to two primaries that both commit. Only reads rely on clocks, and only on
  their speed (rule 12); `[replication] reads = "quorum"` does without.
* PostgreSQL takes no part in these decisions and may be down. It is a fenced archive (`partition.archive`).
* Two steps of the protocol as it is usually described are unsafe and replaced here: recovery without a disk
  can forget a promise (rule 8), and state transfer can drop acknowledged entries too early (rule 3).

Modules
-------
    protocol            messages between replicas, and effects for the shell; begin here
    records             what is on disk, and the state that follows from reading it
    replica_set         all replicas of a node: the interface for the shell, generations
    replica             one replica of one group. It is one class in eight layers, each using those below it:
      succession          the primary's way to another roster             rule 13
      following           replicas outside, and other rosters             rules 14 to 17
      recovery            lost disks, bootstrap, eras                     rules 8, 9
      view_change         suspicion, votes, the log of a new view         rules 1, 2, 7
      repair              missing entries, the atomic install, truncation rules 3, 11
      worker_side         grants, delivery to the worker, handoff         rules 4, 5, 6
      replica_state       state, writing, sending
    released            what a node knows of groups that have left it   rule 16
    replica_log         the log in memory, and where two logs differ
    leases              reads without a question to other nodes      rule 12
    wire                messages as bytes
    peer_generations, idle_bundles, outgoing, requests, suspicion_backoff    parts of the above

Everything here is a state machine without sockets, files, clocks or threads. The shell
(`gossip.workers.log_shell`) calls a method of `ReplicaSet` for each event, with the time, then `flush`, and
performs the effects that `flush` returns. When a `Write` is done it calls `written`. A message that depends
on a write is created only then, so messages never wait for a write of the same flush. However many groups
were active, a flush is at most one write, one publish and one message per peer.

State
-----
On disk, per group: the roster, era, view, log_view, the entries (op, view in which it was first written,
checksum, payload) and the base, the op and view after which they begin. Per node: its generation, which each
start raises, and the highest generation known of each peer. In memory: commit, the acknowledged op of each
peer, barrier numbers, and the status:

    BLANK           knows of no log: a first start, or a lost disk that has not been recognised yet
    FORMING         has the bootstrap record, and waits until the others have it
    NORMAL          takes part in its view; the only status that acknowledges entries
    VIEW_CHANGE     has left a view and not yet begun the next one
    RECOVERING      lost its log; neither votes nor acknowledges

A replica outside of the roster is a follower: it copies the log as a backup does, and never counts. `status`
shows it as FOLLOWING.

Messages
--------
Each names its group, era and view. Replicas answer a lower view with Higher and otherwise ignore it.
Messages of one flush travel as a bundle with the sender's generation: a lower generation than the known one
is dropped, a higher one is written to disk before its messages are processed. A published bundle has a
number, its *beat*; acknowledgements travel with the beat that they answer, the last one received.

Heartbeats of all groups of a node are one bundle. The first node whose timer ends sends it; the others answer
with their own heartbeats, if these would be due soon, so one burst per `heartbeat_ms` wakes each process
about three times.

Heartbeats extend leases and show that a machine is lost, and both can wait while workers hardly use the logs.
So a node becomes *calm* when for `calm_after_ms` its workers have asked for no barriers, and have not
submitted entries `calm_uses` times within a second. Then the time between its heartbeats, and the silence
after which it is suspected, are `calm_factor` times as long; Prepare says so with `calm`. That many entries,
a barrier or a vote end the calm. Leases run out between its heartbeats, so the first read after a pause needs
a barrier.

If a node has only one group, its entries are heartbeats, too.

While entries are frequent, one backup is enough to commit them: the next primary is sent each at once, and
the other gets what has gathered with the next heartbeat, which goes to both. If the next primary has not
acknowledged everything before, both are sent each at once.

    Prepare         primary → backups: entries after (prev_op, prev_view), commit, barrier. Without entries
                    it is the heartbeat. Appended only if the receiver's log has prev_view at prev_op.
    PrepareOk       backup → primary: on disk up to `head`; the latest barrier; whether a worker is ready
    Fetch, Entries  repair: the asker's log in outline → the entries after the point where both logs agree
    ExitView        to all: a vote to leave the view
    JoinView        to the primary of a new view: the sender's log in outline
    View            the new view has begun, with the log up to `inherited`
    Higher, GetView "I am in a higher view" → "how did it begin?" → View and Entries
    Recover, RecoverResponse, Form, FormOk    lost disks and bootstrap, see rules 8 and 9; leaving, rule 16
    Roster          the answer to an earlier roster: who is in the present one, and where the earlier ended

Outlines (`Outline`) list at which op each view begins. One primary wrote all entries of a view, in order, so
two logs that have the same view at an op are equal up to it, and the point where they part is found without
further questions. A replica answers with one chunk per flush, shared by all groups; the asker asks again
only if the answer brought it further.

Changing the view
-----------------
1. A backup that receives no Prepare for `suspicion_ms`, or finds that the primary's process refuses
   connections, sends ExitView to all. So does a primary that receives no acknowledgements.
2. A replica that has the votes of a majority, its own included, leaves for the view above the highest vote:
   it writes the promise not to act in a lower view any more, then sends JoinView to the primary of the new
   view. At least one of the votes must be for the replica's own view or a higher one; a node that was paused
   may find old votes in its sockets. A vote from a higher view is joined at once, because its sender cannot
   come back. Besides votes only a JoinView to itself, or View, takes a replica to a higher view; other
   messages make it ask with GetView.
3. With a majority of joins, its own included, the new primary takes the log with the greatest (log_view,
   head), fetches what it lacks and installs it with the new log_view. Once that is on disk it sends View.
4. The others fetch the log at least up to `inherited`, install it, and are NORMAL. One that receives nothing
   from the new primary also asks the third replica with GetView, because only the link may be cut.

A planned handoff, or a primary without a worker or with a full disk, begins at step 2: the old primary waits
until a backup has all entries and a ready worker, then leaves for the next view of that node.

Changing the roster
-------------------
The node tells every replica which nodes are wanted (`ReplicaSet.want_roster`). If they differ from the
present ones, the primary goes there, and after a crash the next primary continues. Example: n4 replaces n3.

    follow      n4 copies the log; its worker loads the state and attaches
    drain       the primary's worker drains, as in a handoff
    close       the primary appends the closing, an entry that names n1, n2 and n4; n1, n2 and n3 commit it
    enter       n1, n2 and n4 write that they go by the next roster, and join its first view
    release     n3 keeps its log until that view has begun, then deletes it (rule 16)

A roster is replaced as a whole, so one node can become three without a stage of two, in which a single
failure would stop everything. Clients notice a handoff.

A replica that was away hears a message of a later roster, or gets Roster as an answer. If its log has the
closing, it enters at once. If not, it copies the log from any replica that goes by the later roster, also
from one that was released or still waits for the first view. Until it has that log, it does its part in the
earlier roster; or the closing might be on too few disks there if that other replica dies now.

Safety rules
------------
Code and tests cite these numbers. For each there is a trace in `tests/simulation/directed*.py` that fails if
the rule is broken.

1.  Committing an entry and changing the view each need a majority. Inherited entries are committed by
    acknowledgements given in the current view; what a JoinView reports does not count as one.
2.  What a message promises is on disk before it is sent: acknowledged entries, the view of a JoinView, the
    log of a View. (ExitView promises nothing.) A replica never acts in a lower view than it has promised,
    also after a restart. A primary that restarts leaves its view, since it may have published entries that
    its disk never had, and would reuse their ops. Its vote alone makes the backups vote too.
3.  A log is replaced in one step. New entries are staged, then one Install record with their checksum makes
    them the log; staged entries without it are ignored after a crash. No acknowledged entry is dropped
    before its replacement is there completely. An install that reaches the disk after its view has ended
    does not make the replica NORMAL.
4.  A new primary executes nothing (requests, timers, calls of other groups) before all inherited entries are
    committed and applied by its worker. Otherwise a repeated request would run twice.
5.  A worker executes only under a grant, which is new for each start of the gossip process, view and
    attached worker. Submitted entries need the current grant and must continue the log; known ones are
    skipped. A worker that loses its grant with uncommitted changes is replaced by a new process, because
    what plugins did in memory cannot be undone.
6.  Nothing that a request caused leaves the worker before it is committed: no reply, event, call or archive
    row. Reads and error replies wait until the entries that they could see are committed, and until it is
    certain that there was no newer primary when they ran: by a lease (rule 12), or because a backup has
    acknowledged, in this view, a barrier that was sent after them. Barriers contain the generation, so that
    acknowledgements for an earlier process do not count.
7.  Suspicion may be wrong; no timeout matters for safety. A primary without acknowledgements stops its
    heartbeats. A process that was itself blocked does not count that time as silence of its peers. A vote
    expires after `suspicion_ms`, or when its sender takes part in the view again, so that two short pauses
    far apart do not end a view. Each view that ends early allows longer silence in the next
    (`suspicion_backoff`).
8.  A replica that lost its disk first gets a generation that both peers have on disk, so that messages which
    it sent before are dropped. Then both must answer as NORMAL, and it installs the log of the one in the
    higher view. (If it is itself the primary of that view, it waits for the next one: it may have published
    more than the peers received.) Only then does it vote and acknowledge. The generation is the next
    multiple of 4,096, because the peers may not know of its last starts. A node whose generation is too low
    is sent the known one; otherwise three nodes that all lost their disks would ignore each other. If it has
    logs nevertheless, its disk is an old one, such as that of a machine that was replaced, and counts as
    lost. If two replicas lost their logs there is no automatic way back.
9.  A group begins with a bootstrap record that all its replicas have on disk (BLANK, FORMING, then NORMAL),
    so an empty disk is never mistaken for a first start. The record contains the placement, which is not
    computed again from cluster.toml. From then on only rules 13 to 17 and `recover` change it. A replacement
    machine can take the name of the old one, with an empty disk. The only replica of a group has no
    other to ask: with an empty disk it begins anew. But a group that has ever had another roster or era is
    never new, which each node knows from the others (`ReplicaSet.add_group`): its log is lost, and needs
    `recover`. Otherwise a second history would use the ops of the first one again.
10. Damage on disk is never taken for absence. Only a record that the end of the last file cuts off is
    ignored: it was never reported as written. A damaged body makes its group RECOVERING, even if no other
    record of it is left; a damaged header, or a damaged record of the node itself, makes all its groups
    RECOVERING. A failed write or sync ends the process. A full disk refuses entries, and the node hands its
    groups over, with what their workers have executed: the backups commit that. There is reserved space for
    view changes. If it is used up, records wait and do not count as written, and a vote makes the backups
    begin the next view. A new primary whose disk is full leaves the view to the node that has its log.
11. Entries are deleted only when the archive and all gateways have what they contain, and the last ones are
    kept for replicas that were away. A replica whose log ends below the base of the others replaces it, base
    and entries together; its worker then loads a newer snapshot.
12. A PrepareOk is also a promise: for `leases.BOUND_S` from now, its sender helps no other primary to answer
    anything. So for LEASE_S after a primary has sent a beat that one backup answered, no other worker
    releases a reply, and all that its own worker reads is current: another primary needs a majority, which
    includes that backup or the old primary itself.
    * The lease counts from the sending of the beat, and the promise from that of the answer, which is later.
      It is longer by a twentieth, so clocks may differ in speed by that much. The lease is measured on the
      boot clock, which goes on while a machine is suspended. A promise may last too long without harm.
    * A failover does not wait for the promises. A JoinView says how long those of its sender still last, and
      until they and its own are over, the new primary tells its worker of no commit, passes no barrier and
      gives no lease. The worker builds the group and executes meanwhile.
    * The outputs of inherited entries are sent at once. The worker with the old lease has executed these
      entries itself, so it answers nothing older. If the log has entries of a later view than that of the
      promises, which some worker has executed early, the grant waits, too.
    * For a later era, FormOk and the opening wait.
    * A promise ends early if the primary that has it is heard in a later view. That primary ends the lease of
      its worker before anything that says so leaves the node, and so does a gossip process that starts.
      Promises to primaries before it go on.
    * A replica that restarts has forgotten its promises, and counts as bound for BOUND_S. Beats contain the
      generation, so that answers to an earlier process do not count.
    * The worker finds grant and end of its lease in shared memory (`connserver.cluster.activity_page`), and
      looks at them after it has executed a turn. If the lease is over or of another grant, it asks for a
      barrier; the answer to that begins the next lease. If the gossip process has died, the lease just runs
      out.
    * The only replica of a group has a lease for as long as it has its grant.
    * All replicas promise, whatever `reads` says on their node, so that it can change on one after the other.
    A clock that stands still while the machine runs, or while a hypervisor has paused it, would break this.
13. A roster ends with its closing. The primary appends it when its worker has drained and has lost its grant,
    all entries before it have committed, no earlier worker has a lease any more (rule 12), and a majority of
    the next roster has the log. Only acknowledgements of a new barrier count for that: one sent when the
    worker began to drain, and another after each Recover. In a log that ends with a closing, committed or
    not, no replica appends, and no worker gets a grant. So once it has committed, no lease lasts, and
    the promises of rule 12 are void.
14. A replica enters a later roster only with a log that is complete up to its beginning: it has the closing,
    and knows that it has committed, or it copies the log of another replica that has entered. The copy, its
    log_view, and the view that the other one has promised take effect in one step; with the log alone it
    would win views of the earlier roster.
15. A message counts only from a node of the roster of its view. What a follower or a released node sends
    commits nothing, is no vote, passes no barrier, extends no lease, and is no contact.
16. A replica that is neither in the roster nor wanted there stops acknowledging, then asks the roster with
    Recover. It drops its log only when the primary and a majority answer that they are NORMAL in one view,
    and have no closing; or when a later roster without it has begun. So a majority has the log, and no
    closing counts on what this replica acknowledged, also before a restart. Otherwise a group that goes
    from one node to three could have its log on one disk. A replica that a closing names stays.
    For ever it keeps that it has left, or it might take part in a roster that is over. It answers nodes that
    go by an earlier one: if those of the present roster lose their disks, no other node knows of it.
17. A node that lost its disk learns its roster only from replicas with a log, and if its peers cannot help,
    it asks all nodes. It may have been in a roster that its peers have not heard of. So a replica that
    has a closing, committed or not, answers as if it were changing the view: it restores no lost log (rule
    8), and a follower with an empty disk does not begin. That needs a majority that is NORMAL, and so proves
    that no later roster had begun. A replica that followed before can enter one later; a node
    that lost its log in between must recover there.

A new era
---------
When a majority has lost its logs, `cs-cluster recover` begins a new era on one node, with the surviving log
that has the greatest (era, log_view, head) or from the archive. The node writes one record, and no message
mentions the era before that is on disk: if the record is lost in a crash, the old era must still be
complete. Replicas of an older era then drop their logs and join as at bootstrap, but a majority is enough.
The group's row in PostgreSQL is raised to the era afterwards, by the nodes that serve in it
(`gossip.archive_eras`).

The era begins on the nodes of the latest roster that this node knows. A replica can need `recover` although
its own log is whole: if all logs with the closing before that roster are lost, none reaches up to it.

Two operators can begin an era at the same time. If both mean the same nodes, only one of them finds a
majority. After a move they may not, so the numbers of such eras depend on the nodes, and the greater one ends
the other (`Recovery._next_era`).

Durability
----------
`[replication] durability` says what "on disk" means:

    process     `write()` has returned. Nothing is lost however many processes are killed at once, nor if one
                node loses power. After a reboot without a clean stop, which the kernel's boot id
                shows, the node does not trust its log, and recovers from its peers. Three logs that agree
                prove nothing: all can lack the same end, which two of them had acknowledged. But a log
                that was not written for ten seconds is synced and marked complete until the next write,
                so a cluster that is idle when all machines lose power continues by itself.
    power       `fdatasync()` has returned. Nothing is lost if all nodes lose power at once.

Promises that must not be forgotten in either mode (generations after a lost disk, bootstrap, eras) are
always synced.
"""
