"""Known bugs of sessions, outboxes, rooms, timers and streams.

Importing this enters them into `tests.simulation.mutation_table.MUTATIONS`.
"""

from __future__ import annotations

from typing import Any

from gateway.binding import Binding
from gateway.distribution import Distribution
from gateway.worker_link import WorkerLink
from gossip.routing.partial_outages import Links
from partition.features.rooms.room_registry import HISTORY, RoomRegistry
from partition.features.sessions.missed_outputs import MissedOutputs
from partition.features.sessions.replies import ReplySender
from partition.features.sessions.reply_cache import EVENT, REPLY, ReplyCache
from partition.features.sessions.session_registry import SessionRegistry
from partition.kernel.calls import Calls, Continuation
from partition.kernel.event_log import EventLog
from partition.kernel.outbox import Outbox
from partition.kernel.timers import Timers
from partition.process import half_done
from partition.serving.commit_queue import CommitQueue
from partition.serving.inbound_streams import InboundStreams
from partition.serving.primary import Primary
from partition.serving.resent_requests import ResentRequests
from partition.serving.retained_outputs import RetainedOutputs
from tests.simulation.mutation_table import Patch, mutation

WHOLE = "whole"


class LossyStore:
    """A store that loses writes to some kinds."""

    def __init__(self, objects: Any, *kinds: str) -> None:
        self._objects, self._kinds = objects, kinds

    def __getattr__(self, name: str) -> Any:
        return getattr(self._objects, name)

    def write(self, oid: Any, kind: str, fields: Any) -> None:
        if kind not in self._kinds:
            self._objects.write(oid, kind, fields)

    def put(self, oid: Any, record: Any) -> None:
        if record.KIND not in self._kinds:
            self._objects.put(oid, record)

    def delete(self, oid: Any, kind: str) -> None:
        if kind not in self._kinds:
            self._objects.delete(oid, kind)


def forgetting(owner: type, method: str, *kinds: str) -> list[Patch]:
    """Patch a method so that objects of these kinds are not written while it runs."""
    original = getattr(owner, method)

    def patched(self: Any, *arguments: Any, **named: Any) -> Any:
        objects, self._objects = self._objects, LossyStore(self._objects, *kinds)
        try:
            return original(self, *arguments, **named)
        finally:
            self._objects = objects

    return [(owner, method, patched)]


# --- memory ---


@mutation("half_done_goes_on", "a worker continues after an exception has left something half done", WHOLE)
def _() -> list[Patch]:
    return [(half_done, "end", lambda error: None)]


# --- exactly once ---


@mutation("session_no_dedup", "a request that ran is run again", WHOLE)
def _() -> list[Patch]:
    return [
        (ReplyCache, "find", lambda self, key, source: None),
        (ReplyCache, "is_expired", lambda self, key: False),
    ]


@mutation("answered_runs_again", "a resent request runs although its refusal is on its way", WHOLE)
def _() -> list[Patch]:
    return [(ResentRequests, "is_answered", lambda self, row: False)]


@mutation("reply_not_logged", "a reply is kept in memory only", WHOLE)
def _() -> list[Patch]:
    return forgetting(ReplyCache, "_write", REPLY)


@mutation("reply_in_a_later_entry", "a reply is kept, but not in the entry of its effects", WHOLE)
def _() -> list[Patch]:
    original = ReplyCache._write

    def write(self: Any, key: Any, reply: Any) -> None:
        process = self._objects.__dict__
        late = process.pop("_mutant_late", None)
        if late is not None:
            original(*late)
        process["_mutant_late"] = (self, key, reply)

    return [(ReplyCache, "_write", write)]


@mutation("in_progress_not_logged", "a request that waits for another group is not noted", WHOLE)
def _() -> list[Patch]:
    return [(ReplySender, "mark_pending", lambda self, request, durable=True: None)]


# --- sessions ---


@mutation("stale_binding_accepted", "a connection that lost its session takes it back", WHOLE)
def _() -> list[Patch]:
    original = SessionRegistry.rebind

    def rebind(self: Any, oid: int, secret: str, binding: Any) -> Any:
        session = self._by_oid.get(oid)
        if session is not None and session.binding not in (None, binding):
            self._bind(session, binding)
        return original(self, oid, secret, binding)

    return [(SessionRegistry, "rebind", rebind)]


@mutation("resume_replays_twice", "a resume that another worker gets again replays again", WHOLE)
def _() -> list[Patch]:
    return [(SessionRegistry, "has_resumed", lambda self, oid, request: False)]


@mutation(
    "resumed_client_told_again", "what a client had before its resume is told again at a failover", WHOLE
)
def _() -> list[Patch]:
    original = Binding.bind
    return [(Binding, "bind", lambda self, token, n: original(self, token, 0))]


@mutation("event_not_kept", "a direct event is sent and not kept", WHOLE)
def _() -> list[Patch]:
    return forgetting(EventLog, "add", EVENT)


@mutation("event_given_twice", "a gateway gives a direct event again", WHOLE)
def _() -> list[Patch]:
    return [(Distribution, "_is_new", lambda self, link, number, message: True)]


@mutation("sessions_never_expire", "a session whose client never comes back stays forever", WHOLE)
def _() -> list[Patch]:
    return [(SessionRegistry, "expired", lambda self, now: [])]


@mutation("sessions_expire_early", "a session ends as soon as its client is away", WHOLE)
def _() -> list[Patch]:
    return [(SessionRegistry, "expired", lambda self, now: list(self._disconnected.values()))]


# --- between groups ---


@mutation("cursor_not_logged", "the cursor of another group's outbox is kept in memory only", WHOLE)
def _() -> list[Patch]:
    return forgetting(Outbox, "accept", "cs.cursor")


@mutation("cursor_ignored", "a redelivered outbox message takes effect again", WHOLE)
def _() -> list[Patch]:
    original = Outbox.accept

    def accept(self: Any, source: int, number: int) -> bool:
        original(self, source, number)
        return True

    return [(Outbox, "accept", accept)]


@mutation("outbox_deleted_when_sent", "an outbox message is deleted before its receiver commits it", WHOLE)
def _() -> list[Patch]:
    original = Primary._release

    def release(self: Any, turn: Any, *arguments: Any) -> None:
        original(self, turn, *arguments)
        for target, number, _ in turn.outbox_messages:
            if number:
                self.outbox_acked(target, number)

    return [(Primary, "_release", release)]


@mutation("confirmed_before_commit", "an outbox message is confirmed on execution, before the commit", WHOLE)
def _() -> list[Patch]:
    original = Primary._outbox_messages

    def outbox_messages(self: Any, stream: Any, items: Any) -> None:
        original(self, stream, items)
        cursor = self.group.outbox.cursor(items.source)
        self._streams.outbox_acked(items.source, self.group.group, cursor, self._loop.time())

    return [(Primary, "_outbox_messages", outbox_messages)]


@mutation("parcel_not_logged", "an outbox message is in memory only until it is confirmed", WHOLE)
def _() -> list[Patch]:
    return forgetting(Outbox, "_write", "cs.parcel")


@mutation("continuation_dropped", "a continuation that fails is dropped", WHOLE)
def _() -> list[Patch]:
    def park(self: Any, continuation: Any, result: Any, error: Any) -> None:
        self._objects.delete(result.continuation, Continuation.KIND)

    return [(Calls, "keep", park)]


# --- timers and rooms ---


@mutation("timer_not_deleted", "a timer that fired is still there after a failover", WHOLE)
def _() -> list[Patch]:
    return forgetting(Timers, "remove", "cs.timer")


@mutation("timer_not_logged", "a timer is in memory only", WHOLE)
def _() -> list[Patch]:
    return forgetting(Timers, "apply", "cs.timer")


@mutation("room_seq_not_logged", "a room's events are numbered in memory only", WHOLE)
def _() -> list[Patch]:
    return forgetting(EventLog, "add", HISTORY)


@mutation("member_not_logged", "who is in a room is known in memory only", WHOLE)
def _() -> list[Patch]:
    return forgetting(RoomRegistry, "add", "cs.member")


# --- cut links ---


@mutation("primaries_stay_apart", "primaries stay on nodes that cannot reach each other", WHOLE)
def _() -> list[Patch]:
    return [(Links, "moves", lambda self, cluster, routes, now: {})]


# --- what leaves, and when ---


@mutation("outputs_not_retained", "outputs are forgotten when they have been sent", WHOLE)
def _() -> list[Patch]:
    return [(RetainedOutputs, "add", lambda self, op, batches: [])]


@mutation("given_up_unnoticed", "a gateway that lacks what is kept no longer begins with what follows", WHOLE)
def _() -> list[Patch]:
    return [(MissedOutputs, "has_missed", lambda self, boot, received: False)]


@mutation("heard_before_its_resume", "who has missed events of a room is sent the next ones", WHOLE)
def _() -> list[Patch]:
    return [(RoomRegistry, "disconnect", lambda self, room, session, lost=False: None)]


@mutation("outputs_received_when_sent", "what was sent to a gateway counts as received", WHOLE)
def _() -> list[Patch]:
    original = InboundStreams.outputs

    def outputs(self: Any, batch: Any, view: int, op: int, now: float) -> None:
        original(self, batch, view, op, now)
        self._received(batch.gateway, op)

    return [(InboundStreams, "outputs", outputs)]


@mutation("outputs_from_the_beginning", "a gateway does not say which outputs it has", WHOLE)
def _() -> list[Patch]:
    original = WorkerLink._open

    def open_(self: Any, now: float) -> None:
        last_op, self._last_op = self._last_op, 0
        original(self, now)
        self._last_op = last_op

    return [(WorkerLink, "_open", open_)]


@mutation("leaves_before_commit", "a turn leaves when it was executed", WHOLE)
def _() -> list[Patch]:
    def ready(self: Any) -> Any:
        released = [(held.op, held.turn) for held in self._held]
        self._held.clear()
        return released

    return [(CommitQueue, "ready", ready)]


@mutation("reads_leave_at_once", "what was read leaves without a barrier", WHOLE)
def _() -> list[Patch]:
    original = CommitQueue.ready

    def ready(self: Any) -> Any:
        passed, self._passed = self._passed, 1 << 60
        released = original(self)
        self._passed = passed
        return released

    return [(CommitQueue, "ready", ready)]
