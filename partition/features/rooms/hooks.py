"""Runs the hooks of rooms for events that they cannot refuse, such as `on_leave`.

A hook that has to wait or has failed is stored, and counts among its room's `transactions`, which keeps the
room from ending. The room itself goes on.

Invariant: the hooks about one member run in order, and so do those about the room itself. Later ones queue
behind a failed one, and its member cannot join again, because a late `on_leave` would unseat them.
"""

from __future__ import annotations

from connserver.errors import ClientError
from connserver.plugin.rooms import Member
from connserver.protocol.model import Message
from connserver.protocol.records import replace
from connserver.protocol.references import Ref
from partition.features.dispatcher import GroupOutcomes
from partition.features.rooms.room import Room
from partition.features.rooms.room_registry import RoomRegistry
from partition.features.rooms.seats import Seats
from partition.kernel.call_routing import CallRouter
from partition.kernel.crash_guard import NoCrashGuard, quarantine_error
from partition.kernel.handlers.arguments import REFUSAL_OK
from partition.kernel.handlers.invocation import Invocation, missing_method
from partition.kernel.handlers.policies import BEST_EFFORT, ROUND_START, STORED
from partition.messages.callers import Caller
from partition.messages.operations import CallObject, ReleaseRoom, RoomHook, StoredMember, hook_sender
from partition.objects.transaction import Blocked

START_REFUSED = "_on_start_refused"
"""The method of a part, such as `Rounds`, that receives the refusal or failure of `on_start`."""


class RoomHooks:
    """The hooks of a group's rooms. `user` is 0 for those without a member."""

    def __init__(
        self, rooms: RoomRegistry, seats: Seats, outcomes: GroupOutcomes, router: CallRouter
    ) -> None:
        self._rooms = rooms
        self._seats = seats
        self._outcomes = outcomes
        self._executor = outcomes.executor
        self._router = router
        router.handle(RoomHook, self._resume)

    def run(self, room: Room, hook: str, user: int = 0, member: Member | None = None) -> ClientError | None:
        """Run a hook on the room's object, if its class defines one. Returns its refusal, if any."""
        kind = self._seats.kind_of(room)
        if kind is None or hook not in kind.hooks:
            return None
        if user and member is None:
            member = room.member(user)
        if hook != "on_profile" and self._has_queue(room, user):
            self.retry_now(room, user)
            if hook == "on_start":
                return None  # the room has yet to start, and a fix must not start it twice
        stored = None if member is None else _stored(member)
        return self._attempt(room, RoomHook(room.name, hook, user, stored), self._router.without_hooks)

    def _resume(self, hook: RoomHook) -> None:
        if (room := self._rooms.get(hook.room)) is None:
            return
        if hook.name == "on_profile" and hook.user in room.users:  # the profile may have changed again
            hook = replace(hook, member=_stored(room.member(hook.user)))
        if hook.name.startswith("on_leave") and hook.user in room.users:
            self._outcomes.dispatcher.report(
                f"on_leave of {room.name} will not run, because its member is back"
            )
            lost = CallObject(
                target=room.object,
                method=f"{room.kind}.on_leave",
                arguments={},
                caller=_caller_of(hook),
                continuation=0,
            )
            self._executor.list_lost(lost, f"its member is back in {room.name}")
        else:
            self._attempt(room, hook, self._router.quarantined is not None)
        self._router.send(room.oid, ReleaseRoom(room.name))

    def _attempt(self, room: Room, hook: RoomHook, is_quarantined: bool) -> ClientError | None:
        kind = self._seats.kind_of(room)
        if kind is not None and hook.name not in kind.hooks:
            return None
        method = missing_method(f"{room.kind}.{hook.name}") if kind is None else kind.hooks[hook.name]
        members = () if hook.member is None else (_member(hook.member, hook.user),)
        caller = _caller_of(hook)
        invocation = Invocation(STORED, method, room.object, caller, {}, members)
        if kind is None:
            invocation.error = ClientError("unknown_method", f"no attached plugin has the room {room.kind}")
        elif is_quarantined:
            invocation.error = quarantine_error(method.name)
        on_refusal = None
        if hook.name == "on_start":
            on_refusal = self._outcomes.plugins.internals.get(f"{method.plugin}.{room.kind}.{START_REFUSED}")
        if on_refusal is not None:
            invocation.policy = ROUND_START
            invocation.arguments = {REFUSAL_OK: True}
        outcome = self._executor.execute(invocation, hook)
        self._outcomes.save_transients(room.object)
        if outcome is None:  # the executor has stored the hook; `_resume` releases the room
            room.transactions += 1
            self._rooms.write(room)
        else:
            if hook.name == "on_start" and kind is not None and outcome.error is None:
                self._seats.mark_started(room, kind)  # before the hook's effects, which can unlock the room
            self._outcomes.apply(outcome, caller)
        refusal = None if outcome is None else outcome.error
        if refusal is not None and on_refusal is not None:
            told: Message = {"code": refusal.code or refusal.error, "reason": refusal.reason}
            self._run_once(Invocation(BEST_EFFORT, on_refusal, room.object, caller, {"refusal": told}))
        has_succeeded = outcome is not None and invocation.error is None
        # A hook can declare a fallback, which `room_assembly` lists under this name.
        fallback = None if kind is None else kind.hooks.get(f"{hook.name} failed")
        if fallback is None or is_quarantined or has_succeeded:
            return refusal
        if outcome is not None:  # the hook gets no further attempt
            self._attempt(room, RoomHook(room.name, f"{hook.name} failed", hook.user, hook.member), False)
        elif not isinstance(invocation.error, Blocked):  # the hook's next attempt includes it
            self._run_once(Invocation(BEST_EFFORT, fallback, room.object, caller, {}, members))
        return refusal

    def _run_once(self, invocation: Invocation) -> None:
        self._outcomes.apply(self._executor.execute_now(invocation), invocation.caller)

    def retry_now(self, room: Room, user: int) -> bool:
        """Attempt the failed hook about a user that later work would wait for. Returns whether none is left.

        The current event takes the blame for the attempt.
        """
        retries = self._executor.retries
        entry = retries.entries.get(retries.order.first((hook_sender(user), room.object)))
        if entry is None or self._router.without_hooks or entry.work.needs_operator(entry.failure):
            return False
        retries.resume(entry, NoCrashGuard())
        return not self._has_queue(room, user)

    def _has_queue(self, room: Room, user: int) -> bool:
        return (hook_sender(user), room.object) in self._executor.retries.order.queues

    def refusal(self, room: Room, user: int) -> ClientError | None:
        """Refuse a join that would overtake the hooks of the user's former membership."""
        if not self._has_queue(room, user):
            return None
        reason = f"the game has yet to finish your earlier visit to {room.name}; try again later"
        return ClientError("refused", reason, code="backlog")


def _caller_of(hook: RoomHook) -> Caller:
    return Caller(user=hook.user, session=0, name=hook.member.name if hook.member else "", roles=frozenset())


def _stored(member: Member) -> StoredMember:
    return StoredMember(
        name=member.name,
        key=member.key,
        online=member.online,
        is_bot=member.is_bot,
        roles=member.roles,
        profile=dict(member.profile),
    )


def _member(stored: StoredMember, user: int) -> Member:
    name = stored.name
    return Member(
        name, stored.key, Ref(user, name), stored.online, stored.is_bot, stored.roles, stored.profile
    )
