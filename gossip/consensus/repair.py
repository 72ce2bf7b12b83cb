"""State transfer: repair of missing entries, transfer of a whole log, atomic install, and truncation.

Upholds rule 3: the old log stays until its replacement is complete in memory, and a single Install record
makes the change on disk. Also upholds rule 11: a replica whose log ends below a peer's base receives the base
and the entries together.
"""

from __future__ import annotations

from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import RECONFIG_MARKER, Entries, Entry, Fetch, Outline, Status
from gossip.consensus.records import Append, Base, DurableGroup, Install, Staged, staged_crc
from gossip.consensus.replica_log import common_prefix_end, extended
from gossip.consensus.replica_state import Host
from gossip.consensus.worker_side import WorkerSide

RETRY_PAUSE_S = 0.5
"""How long retries are suspended after a chunk of a long log has arrived twice."""


class Transfer:
    """A log that is being fetched: this replica's own log up to `prev_op`, followed by `entries`.

    With `jump`, `prev_op` is a new base instead.
    """

    __slots__ = ("entries", "jump", "log_view", "prev_op", "prev_view", "source", "target")

    def __init__(self, source: str, log_view: int, target: int) -> None:
        self.source = source
        self.log_view = log_view
        self.target = target
        self.reset()

    def reset(self) -> None:
        """Discard everything received so far."""
        self.prev_op = -1  # nothing received yet
        self.prev_view = 0
        self.jump = False
        self.entries: list[Entry] = []

    @property
    def head(self) -> int:
        """The last op received; -1 before the first answer."""
        return self.prev_op + len(self.entries)

    @property
    def head_view(self) -> int:
        """The view of the entry at `head`."""
        return self.entries[-1].view if self.entries else self.prev_view

    @property
    def complete(self) -> bool:
        """Whether everything up to `target` has been received."""
        return self.prev_op >= 0 and self.head >= self.target


class Repair(WorkerSide):
    """The layer that brings a replica's log into line with a peer's."""

    def __init__(self, group: GroupId, host: Host, durable: DurableGroup, now: float) -> None:
        super().__init__(group, host, durable, now)
        self.transfer: Transfer | None = None
        self.forming_seen = False  # whether the primary of the new view was seen forming it
        self.retry_from = now
        self.checkpoint_era = self.checkpoint_op = 0
        self.checkpoints_fail = False

    # --- answering ---

    def on_fetch(self, sender: str, message: Fetch) -> None:
        """Answer a Fetch of the same view, if this replica is NORMAL or the sender is forming that view."""
        is_primary_elect = self.status is Status.VIEW_CHANGE and sender == self.primary_of(self.view)
        if is_primary_elect:
            self.primary_seen_at = self.now  # it is forming the view
            self.forming_seen = True
        if self.install_write or self.view_write or not (is_primary_elect or self.status is Status.NORMAL):
            return
        self.peers[sender].contact_at = self.now
        self.send(sender, self.entries_for(sender, message.outline))

    def entries_for(self, node: str, outline: Outline) -> Entries:
        """The entries after the last op that both logs have in common, or after the base if there is none."""
        meeting = common_prefix_end(self.log, outline)
        prev = self.log.base if meeting is None else meeting
        prev_view = self.log.view_at(prev)
        assert prev_view is not None
        room = self.outgoing.reply_budget(node)
        entries = self.log.after(prev, self.log.head, room) if room > 0 else ()
        self.outgoing.spend_reply_budget(node, sum(len(entry.payload) for entry in entries))
        return Entries(
            group=self.group,
            era=self.era,
            view=self.view,
            log_view=self.log_view,
            prev_op=prev,
            prev_view=prev_view,
            entries=entries,
            jump=meeting is None,
            head=self.log.head,
            commit=self.commit,
        )

    # --- asking ---

    def fetch(self, source: str) -> None:
        """Send Fetch, at most once per `retry_ms` and peer."""
        if self.may_retry(self.peers[source].asked_at, self.host.timing.retry):
            self._fetch_now(source)

    def may_retry(self, asked_at: float, after: float) -> bool:
        """Whether a request for entries that was sent at `asked_at` has timed out after `after` seconds."""
        return self.now - asked_at >= after and self.now >= self.retry_from

    def _note_duplicate_reply(self, message: Entries) -> None:
        """Suspend retries if a duplicate reply is one chunk of a long transfer.

        Replies to later requests queue behind large ones. A replica that mistook this delay for loss would
        request entries faster than it could ever read them.
        """
        if message.entries and message.prev_op + len(message.entries) < message.head:
            self.retry_from = self.now + RETRY_PAUSE_S

    def _fetch_now(self, source: str) -> None:
        self.peers[source].asked_at, self.peers[source].is_asked = self.now, True
        self.send(source, Fetch(self.group, self.era, self.view, self.outline_with(self.transfer)))

    def outline_with(self, transfer: Transfer | None) -> Outline:
        """The outline that this log will have once the entries received in `transfer` are installed."""
        outline = self.log.outline(self.commit)
        if transfer is None or transfer.prev_op < 0:
            return outline
        if transfer.jump:
            op, view = transfer.prev_op, transfer.prev_view
            outline = Outline(base=op, base_view=view, commit=op, commit_view=view, runs=(), head=op)
        return extended(outline, transfer.prev_op, transfer.prev_view, transfer.entries)

    def begin_transfer(self, source: str, log_view: int, target: int) -> None:
        """Fetch the log of `source`, which is that of `log_view`, at least up to `target`."""
        self.transfer = Transfer(source, log_view, target)
        self._fetch_now(source)

    def on_entries(self, sender: str, message: Entries) -> None:
        """Repair the log, or extend the transfer in progress. A full disk accepts no entries (rule 10)."""
        self.peers[sender].is_asked = False
        if self.rejects_entries and message.entries:
            return
        transfer = self.transfer
        if transfer is None:
            if self.status is Status.NORMAL and message.log_view == self.view and not self.install_write:
                self._repair(sender, message)
            return
        frozen = transfer.log_view < self.view  # the log from a JoinView: only its sender has it
        if message.log_view != transfer.log_view or (frozen and sender != transfer.source):
            return
        if not self.stage(transfer, message):
            return
        self.primary_seen_at = self.now
        # Rule 3: nothing is replaced until the whole transfer has arrived.
        if transfer.complete:
            self.install_transfer(transfer, message.commit)
        elif message.entries:  # otherwise the source has no more yet, and tick_view_change asks again
            self._fetch_now(sender)

    def _repair(self, sender: str, message: Entries) -> None:
        before = self.log.head
        if message.jump:
            # Rule 11: the peer has truncated past this log's head, so replace base and entries together.
            if message.prev_op > self.log.head:
                self.install(self.view, message.prev_op, message.prev_view, list(message.entries), jump=True)
        elif self.append_matching(message.prev_op, message.prev_view, message.entries):
            if before < self.log.head < message.head:  # not after an answer that arrived twice
                self._fetch_now(sender)
            self.ack_due = True
            self.mark()
        if self.log.head == before:
            self._note_duplicate_reply(message)
        self.set_commit(min(message.commit, self.log.head))

    def append_matching(self, prev_op: int, prev_view: int, entries: tuple[Entry, ...]) -> bool:
        """Append the new entries if both logs match at `prev_op`. Returns whether they do."""
        if not self.prev_matches(prev_op, prev_view, entries):
            return False
        for entry in entries[max(0, self.log.head - prev_op) :]:
            self.append(Append(self.group, entry))
        return True

    def prev_matches(self, prev_op: int, prev_view: int, entries: tuple[Entry, ...]) -> bool:
        """Whether both logs are equal at prev_op and at the last op that both have."""
        if prev_op > self.log.head:
            return False
        if prev_op >= self.log.base and self.log.view_at(prev_op) != prev_view:
            return False
        last = min(self.log.head, prev_op + len(entries))
        if last < self.log.base:
            return True  # all of it is below the base: nothing new
        known = entries[last - prev_op - 1].view if last > prev_op else prev_view
        return self.log.view_at(last) == known

    def stage(self, transfer: Transfer, message: Entries) -> bool:
        """Add a chunk to a transfer. Returns False if the chunk does not continue it."""
        if transfer.prev_op < 0:
            if message.jump:
                if message.prev_op < self.commit:
                    return False
            elif self.log.view_at(message.prev_op) != message.prev_view or message.prev_op < self.commit:
                return False
            transfer.prev_op, transfer.prev_view = message.prev_op, message.prev_view
            transfer.jump = message.jump
        elif (message.prev_op, message.prev_view) != (transfer.head, transfer.head_view):
            if not message.jump or message.prev_op <= transfer.head:
                self._note_duplicate_reply(message)
                return False  # a stale reply, perhaps from a node with another base: keep what is staged
            transfer.reset()  # the source has truncated the entries that come next
            return self.stage(transfer, message)
        transfer.entries.extend(message.entries)
        return True

    # --- installing ---

    def install_transfer(self, transfer: Transfer, commit: int) -> None:
        """Install the log of a completed transfer."""
        self.install(
            self.view,
            transfer.prev_op,
            transfer.prev_view,
            transfer.entries,
            transfer.jump,
        )
        self.set_commit(min(commit, self.log.head))

    def install(self, log_view: int, prev_op: int, prev_view: int, entries: list[Entry], jump: bool) -> None:
        """Atomically replace the entries above `prev_op`, or with `jump` the whole log (rule 3)."""
        assert prev_op >= self.commit, f"group {self.group}: an install would drop committed ops"
        if jump:
            self.host.count("base_jumps")
        elif self.log.head > prev_op:
            self.host.count("tails_replaced")
        for entry in entries:
            self.write(Staged(self.group, entry), sync=entry.payload[:1] == RECONFIG_MARKER)
        head = prev_op + len(entries)
        crc = staged_crc(entries)
        number = self.write(
            Install(
                group=self.group,
                log_view=log_view,
                prev_op=prev_op,
                prev_view=prev_view,
                head=head,
                jump=jump,
                crc=crc,
            )
        )
        if jump:
            self.log.reset(prev_op, prev_view)
            self.archived_op = max(self.archived_op, prev_op)
        else:
            self.log.cut_after(prev_op)
        for entry in entries:
            self.log.append(entry)
        if self.status is not Status.NORMAL:
            self.inherited = head  # what the view began with, or more, but never less
        self.log_view = log_view
        self.durable_head = -1  # rule 2: acknowledge nothing until the Install record is durable
        self.writing.clear()
        self.written_bytes = self.appended_bytes
        self.note_write(number, sum(len(entry.payload) for entry in entries))
        self.install_write = number
        self.transfer = None
        self.sent_op = head
        self.commit = max(self.commit, self.log.base)
        self.host.count("installs")
        self.mark()

    # --- truncation ---

    def archived(self, op: int, now: float) -> None:
        """Entries up to `op` are archived and may be deleted; the last ones are kept."""
        self.now = now
        if op > self.archived_op:
            self.archived_op = op
            self.truncate()
            self.mark()

    def checkpointed(self, era: int, op: int, *, is_failing: bool) -> None:
        """The node has a checkpoint at `op` of `era`. `is_failing`: its worker cannot write a newer one."""
        if (era, op, is_failing) == (self.checkpoint_era, self.checkpoint_op, self.checkpoints_fail):
            return
        self.checkpoint_era, self.checkpoint_op, self.checkpoints_fail = era, op, is_failing
        self.truncate()
        self.mark()

    def _checkpoint_limit(self) -> int:
        """The last op that the node's checkpoint allows to delete.

        A log does not wait for a checkpoint that is not coming: it would fill up, and stop the game.
        """
        timing = self.host.timing
        if not timing.keeps_checkpoints or self.checkpoints_fail or self.disk_full:
            return self.log.head
        if self.worker_op is None and self.host.payload_bytes > timing.log_bytes // 2:
            return self.log.head  # the worker keeps crashing, for example
        return self.checkpoint_op if self.checkpoint_era == self.era else 0

    def truncate(self) -> None:
        """Advance the base (rule 11). To keep this rare, it moves by at least a quarter of the kept tail."""
        if self.status is not Status.NORMAL or self.install_write:
            return
        limit = self._checkpoint_limit()
        if limit <= self.log.base:
            return
        tail = self.host.timing.tail_entries
        if self.host.payload_bytes > self.host.timing.log_bytes // 2:  # large entries: keep fewer
            tail = min(tail, (self.log.head - self.log.base) // 4)
        droppable = min(self.archived_op, self.commit, self.durable_head)
        op = droppable - tail
        max_bytes = self.host.timing.tail_bytes
        if self.log.payload_bytes > max_bytes * 5 // 4:
            op = max(op, min(droppable, self.log.last_beyond(max_bytes)))
        elif op - self.log.base < tail // 4:
            return
        op = min(op, limit)
        if op <= self.log.base:
            return
        self.log.truncate(op)
        self.write(Base(self.group, op, self.log.base_view))
        self.host.count("truncations")
