"""Known bugs of promises, writes, view changes and the log itself."""

from __future__ import annotations

from typing import Any
from zlib import crc32

from connserver.protocol.records import replace
from gossip.consensus import records
from gossip.consensus.learner import Learner
from gossip.consensus.protocol import JoinView, PrepareOk, Status
from gossip.consensus.records import Append, Install, Promise, staged_crc
from gossip.consensus.repair import Repair, Transfer
from gossip.consensus.replica import Replica
from gossip.consensus.replica_state import ReplicaState
from gossip.consensus.view_change import ViewChange
from gossip.wal import encoding
from tests.simulation import machines
from tests.simulation.mutation_table import Patch, mutation

# --- promises and writes ---


@mutation("ack_before_write", "PREPARE_OK says the head in memory")
def _() -> list[Patch]:
    original = Replica._ack

    def ack(self: Any) -> None:
        durable, self.durable_head = self.durable_head, self.log.head
        original(self)
        self.durable_head = durable

    return [(Replica, "_ack", ack)]


@mutation("commit_before_own_write", "a primary counts its own entries before they are on its disk")
def _() -> list[Patch]:
    def advance(self: Any) -> None:
        acked = sorted([self.log.head, *(peer.match for peer in self.peers.values())])[-self.majority]
        self.set_commit(acked)

    return [(Replica, "advance_commit", advance)]


@mutation("join_before_write", "JOIN_VIEW leaves before the promise is on disk")
def _() -> list[Patch]:
    original = ViewChange.leave_for

    def leave_for(self: Any, view: int) -> None:
        original(self, view)
        self.view_write = 0
        self._join()

    return [(ViewChange, "leave_for", leave_for)]


@mutation("view_before_install_written", "a new primary begins its view before its log is on disk")
def _() -> list[Patch]:
    original = Repair.install

    def install(self: Any, *arguments: Any, **named: Any) -> None:
        original(self, *arguments, **named)
        if self.status is Status.VIEW_CHANGE and self.is_primary:
            self.install_write = 0
            self.install_is_durable()

    return [(Repair, "install", install)]


@mutation("no_wal", "nothing is written")
def _() -> list[Patch]:
    def nothing(record: Any, sequence: int) -> bytes:
        return b""

    from tests.simulation import stage

    return [(machines, "encode_record", nothing), (stage, "encode_record", nothing)]


@mutation("promise_forgotten", "the promised view is not read back at a restart")
def _() -> list[Patch]:
    original = records.Replay.apply

    def apply(self: Any, record: Any) -> None:
        if not isinstance(record, Promise):
            original(self, record)

    return [(records.Replay, "apply", apply)]


@mutation("install_not_atomic", "entries of an install are appended one by one after the cut")
def _() -> list[Patch]:
    original = ReplicaState.write

    def write(self: Any, record: Any, sync: bool = False) -> int:
        if isinstance(record, records.Staged):
            self.__dict__.setdefault("_mutant_staged", []).append(record.entry)
            return 0
        if isinstance(record, Install):
            entries = self.__dict__.pop("_mutant_staged", [])
            cut = replace(record, head=record.prev_op, crc=staged_crc([]))
            number = original(self, cut, sync)
            for entry in entries:
                number = original(self, Append(record.group, entry), sync)
            return number
        return original(self, record, sync)

    return [(ReplicaState, "write", write)]


@mutation("cut_before_transfer", "the old tail is dropped before its replacement is in hand")
def _() -> list[Patch]:
    original = Repair.begin_transfer

    def begin(self: Any, source: str, log_view: int, target: int) -> None:
        op = self.commit
        view = self.log.view_at(op)
        self.write(Install(self.group, self.log_view, op, view, op, False, staged_crc([])))
        self.log.cut_after(op)
        self.sent_op = min(self.sent_op, op)
        self.durable_head = min(self.durable_head, op)
        self.writing.clear()
        original(self, source, log_view, target)

    return [(Repair, "begin_transfer", begin)]


@mutation("install_of_another_view", "an install that is written late makes a replica NORMAL in a later view")
def _() -> list[Patch]:
    original = ViewChange.leave_for

    def leave_for(self: Any, view: int) -> None:
        pending = self.install_write
        original(self, view)
        self.install_write = pending

    return [
        (ViewChange, "leave_for", leave_for),
        (Learner, "install_is_durable", ViewChange.install_is_durable),
    ]


@mutation("damage_is_torn", "a damaged record is taken for the end of the log")
def _() -> list[Patch]:
    original = encoding.read_segment

    def read(data: bytes, number: int, first: int | None, last: bool) -> encoding.Reading:
        reading = original(data, number, first, last)
        if reading.damaged_groups or reading.broken_at >= 0:
            cut = reading.broken_at
            at = encoding.SEGMENT_HEADER_BYTES
            while at + encoding.RECORD_HEADER_BYTES <= len(data) and (cut < 0 or at < cut):
                length, crc = encoding._HEADER.unpack_from(data, at)[:2]
                body = data[at + encoding.RECORD_HEADER_BYTES :][:length]
                if crc32(body) != crc:
                    break
                at += encoding.RECORD_HEADER_BYTES + length
            return original(data[:at], number, first, True)
        return reading

    return [(encoding, "read_segment", read)]


# --- views ---


@mutation("no_view_check", "messages of a lower view are taken for the current one's")
def _() -> list[Patch]:
    original = Replica.handle

    def handle(self: Any, sender: str, message: Any, *times: float) -> bool:
        if message.view < self.view and isinstance(message, PrepareOk | JoinView):
            message = replace(message, view=self.view)
        return original(self, sender, message, *times)

    return [(Replica, "handle", handle)]


@mutation("longest_log", "of two logs the longer wins, whatever view it was good in")
def _() -> list[Patch]:
    return [(ViewChange, "rank", staticmethod(lambda log_view, head: (head, log_view)))]


@mutation("own_log", "a new primary begins with its own log")
def _() -> list[Patch]:
    return [(ViewChange, "winner", lambda self: (self.me, self.log_view, self.log.head))]


@mutation("primary_resumes", "a restarted primary goes on in its view")
def _() -> list[Patch]:
    original = ReplicaState.__init__

    def init(self: Any, *arguments: Any) -> None:
        original(self, *arguments)
        self.resigned = False

    return [(ReplicaState, "__init__", init)]


@mutation("join_counts_as_ack", "a join's head commits inherited entries, acked in this view or not")
def _() -> list[Patch]:
    original = ViewChange.become_primary

    def become_primary(self: Any) -> None:
        original(self)
        for name, join in self.joins.items():
            self.peers[name].match = min(join.outline.head, self.log.head)
        self.advance_commit()

    return [(ViewChange, "become_primary", become_primary)]


@mutation("votes_never_expire", "a vote counts forever")
def _() -> list[Patch]:
    original = ViewChange.on_exit_view

    def on_exit_view(self: Any, sender: str, message: Any) -> None:
        original(self, sender, message)
        if message.view >= self.view:
            self.peers[sender].vote_until = float("inf")

    def on_prepare_ok(self: Any, sender: str, message: Any) -> None:
        until = self.peers[sender].vote_until
        original_ok(self, sender, message)
        self.peers[sender].vote_until = until

    original_ok = Replica.on_prepare_ok
    return [(ViewChange, "on_exit_view", on_exit_view), (Replica, "on_prepare_ok", on_prepare_ok)]


@mutation("higher_vote_ignored", "a vote from a higher view is not joined: its sender never comes back")
def _() -> list[Patch]:
    original = ViewChange.on_exit_view

    def on_exit_view(self: Any, sender: str, message: Any) -> None:
        if message.view <= self.view:
            original(self, sender, message)

    return [(ViewChange, "on_exit_view", on_exit_view)]


@mutation("one_vote_leaves", "a suspicious replica leaves its view alone")
def _() -> list[Patch]:
    def count(self: Any) -> None:
        votes = self.live_votes()
        if votes:
            self.leave_for(max(*votes, self.view) + 1)

    return [(ViewChange, "count_votes", count)]


@mutation("loop_lateness_ignored", "a node counts its own pause as silence of its peers")
def _() -> list[Patch]:
    return [(Replica, "loop_was_late", lambda self, seconds, now: None)]


# --- the log ---


@mutation("no_prev_check", "entries of Prepare are appended wherever the log ends")
def _() -> list[Patch]:
    def append_matching(self: Any, prev_op: int, prev_view: int, entries: Any) -> bool:
        for entry in entries:
            if entry.op > self.log.head:
                self.append(Append(self.group, replace(entry, op=self.log.head + 1)))
        return True

    return [(Repair, "append_matching", append_matching)]


@mutation("no_match_in_transfer", "a transfer is put behind whatever is there")
def _() -> list[Patch]:
    def stage(self: Any, transfer: Transfer, message: Any) -> bool:
        if transfer.prev_op < 0:
            transfer.prev_op, transfer.prev_view = min(message.prev_op, self.log.head), message.prev_view
            transfer.jump = message.jump
        transfer.entries.extend(message.entries)
        return True

    return [(Repair, "stage", stage)]


@mutation("truncate_unarchived", "the log is cut at the commit, archived or not")
def _() -> list[Patch]:
    original = Repair.truncate

    def truncate(self: Any) -> None:
        self.archived_op = max(self.archived_op, self.commit)
        original(self)

    return [(Repair, "truncate", truncate)]
