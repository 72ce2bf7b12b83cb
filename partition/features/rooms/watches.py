"""Decides who may watch an ordinary object, by its `on_watch`.

Watchers are the spectators of a watch room; see `connserver.protocol.watch_rooms`. Joins, resumes, leaves and
state sync are those of all rooms. A watch room exists only while it has spectators.

A room is *stale* while its clients may have an outdated copy: in a new primary, under new plugins, and when
the hook could not decide. It sends no changes until its watchers are confirmed and have the full state.

Invariants:

* A client receives a state of an object only if `on_watch` has allowed that client in that state. The change
  that withdraws access is therefore never sent to it, regardless of its source.
* A refusal is the same whether the object is missing, cannot be watched, or refuses this user.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from enum import Enum, auto
from functools import partial
from math import inf
from typing import Final, NamedTuple

from connserver.errors import ClientError, Refused
from connserver.limits import WATCHERS_PER_OBJECT
from connserver.plugin.verdicts import NOT_ALLOWED
from connserver.protocol.ids import partition_of
from connserver.protocol.watch_rooms import watched_id
from partition.features.core import Core
from partition.features.rooms.members import Members
from partition.features.rooms.room import Room, Viewer
from partition.features.sync.shared_state import SharedState
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.handlers.invocation import Invocation
from partition.kernel.handlers.methods import Method
from partition.kernel.handlers.policies import WATCH
from partition.kernel.suspects import key_of
from partition.kernel.turn import CLEANUP_BYTES_PER_TICK
from partition.messages.callers import Caller
from partition.messages.operations import Join
from partition.objects.transaction import Blocked

RETRY_S: Final = 1.0
"""After `on_watch` has timed out, its watchers get no changes until a retry this much later."""
MAX_TIMEOUTS: Final = 3
"""A room closes after this many timeouts in a row, or an endless loop would keep stalling the group."""


class _Access(Enum):
    """What `on_watch` says about one watcher."""

    ALLOWED = auto()
    DENIED = auto()
    BLOCKED = auto()
    """The hook needs a game state that has not arrived yet."""
    TIMED_OUT = auto()


class _Refresh(NamedTuple):
    """When a stale room is due, in world time, and how often its hook has timed out."""

    due: float = 0.0
    timeouts: int = 0


def not_allowed() -> Refused:
    """Return the only refusal that a client without access ever gets."""
    return Refused(NOT_ALLOWED, "this object does not exist, or the game does not let this user watch it")


class Watches:
    """Admits the watchers of a group's objects, and removes those who lose access."""

    def __init__(self, core: Core, members: Members, shared: SharedState) -> None:
        self._rooms = core.rooms
        self._dispatcher = core.dispatcher
        self._executor = core.executor
        self._router = core.router
        self._turn = core.turn
        self._members = members
        self._shared = shared
        self._stale: OrderedDict[str, _Refresh] = OrderedDict()
        """By room, in the order of their times. A room may have ended since."""
        core.store.watched = core.rooms.watching
        shared.watched_changed.connect(self._on_change)
        members.watcher_changed.connect(self._on_watcher_change)
        core.outcomes.deleted.connect(self._on_delete)

    def load(self) -> None:
        """Make all rooms stale, because these plugins may have other rules, fields or migrations."""
        self._stale.clear()
        for room in self._rooms_of(self._rooms.watching):
            self._make_stale(room, _Refresh())

    # --- joins and resumes ---

    def refusal(self, join: Join) -> ClientError | None:
        """Return why a session cannot enter a watch room. If it was inside and has lost access, remove it."""
        oid = watched_id(join.room)
        room = self._rooms.get(join.room)
        viewer = room.viewers.get(join.session) if room is not None else None
        access = self._ask(self._hook_of(oid), oid, join)
        if access is _Access.DENIED:
            if room is not None and viewer is not None:
                self._members.remove_watchers([(room, viewer)])
            return not_allowed()
        if access is not _Access.ALLOWED or (room is not None and room.closing):
            reason = "the game cannot check who may watch; try again later"
            return ClientError("overloaded", reason, code="busy", retry_after_ms=round(RETRY_S * 1000))
        watchers = sum(len(each.viewers) for each in self._rooms_of([oid]))
        if viewer is None and watchers >= WATCHERS_PER_OBJECT:
            return Refused("full", f"this object already has {WATCHERS_PER_OBJECT} watchers; try again later")
        return None

    def resume(self, room: Room, viewer: Viewer) -> None:
        """Send the full state to a watcher with a new connection or new roles, if it still has access."""
        if room.closing or self._is_backing_off(room):
            return  # it will hear from the room together with the other watchers
        denied = self._find_denied(room, [viewer])
        if denied is None:
            return  # the hook cannot decide now, and the room has become stale
        if denied:
            self._members.remove_watchers([(room, viewer)])
        else:
            self._shared.send_initial_state(room, viewer)

    # --- changes ---

    def _on_change(self, oids: list[int]) -> None:
        rooms = self._rooms_of(oid for oid in oids if oid in self._dispatcher.store)
        self._confirm([room for room in rooms if not (room.closing or self._is_backing_off(room))])

    def _on_watcher_change(self, room: Room, viewer: Viewer) -> None:
        """Ask again about a watcher who may have lost a friend or blocked somebody."""
        if not (room.closing or self._is_backing_off(room)) and self._find_denied(room, [viewer]):
            self._members.remove_watchers([(room, viewer)])

    def _on_delete(self, oid: int) -> None:
        if oid in self._rooms.watching:
            for room in self._rooms_of([oid]):
                self._members.close(room.name)

    def _confirm(self, rooms: list[Room]) -> None:
        """Remove the watchers without access, and send the full state of the rooms that were stale."""
        denied: list[tuple[Room, Viewer]] = []
        confirmed: list[Room] = []
        # Any output sends the buffered changes of all these rooms, so all are checked before the first one.
        for room in rooms:
            viewers = self._find_denied(room, list(room.viewers.values()))
            if viewers is not None:
                denied += [(room, viewer) for viewer in viewers]
                confirmed.append(room)
        self._members.remove_watchers(denied)
        for room in confirmed:
            if room.is_stale:
                self._stale.pop(room.name, None)
                self._shared.refresh_watchers(room)

    # --- the hook ---

    def _find_denied(self, room: Room, viewers: Iterable[Viewer]) -> list[Viewer] | None:
        """Return the viewers without access. If the hook cannot decide, retry later and return None."""
        hook = self._hook_of(room.watched)
        denied = []
        for viewer in viewers:
            access = self._ask(hook, room.watched, viewer)
            if access is _Access.DENIED:
                denied.append(viewer)
            elif access is not _Access.ALLOWED:
                self._retry_later(room, access)
                return None
        return denied

    def _hook_of(self, oid: int) -> Method | None:
        plugins = self._dispatcher.plugins
        image = self._dispatcher.store.image(oid)
        kind = plugins.kinds.of_image(image) if image is not None else None
        return plugins.watch_hooks.get(kind.name) if kind is not None else None

    def _ask(self, hook: Method | None, oid: int, watcher: Join | Viewer) -> _Access:
        if hook is None:
            return _Access.DENIED
        if self._router.without_hooks:
            return _Access.TIMED_OUT  # the hook may be what has crashed the workers
        # Without the session, a hook sees the same whichever group the watcher is in.
        caller = Caller(user=watcher.user, session=0, name=watcher.name, roles=watcher.roles)
        invocation = Invocation(WATCH, hook, None, caller, positional=(oid,), partition=partition_of(oid))
        self._members.attendance.applicant = watcher
        try:
            error = self._executor.execute_now(invocation).error
        finally:
            self._members.attendance.applicant = None
        if error is None:
            return _Access.ALLOWED
        if isinstance(error, Blocked):
            return _Access.BLOCKED
        return _Access.TIMED_OUT if error.error == "timeout" else _Access.DENIED

    def _rooms_of(self, oids: Iterable[int]) -> list[Room]:
        return [room for oid in oids for room in self._rooms.watching.get(oid, {}).values()]

    # --- stale rooms ---

    def _make_stale(self, room: Room, refresh: _Refresh) -> None:
        room.is_stale = True
        self._stale[room.name] = refresh
        self._stale.move_to_end(room.name)

    def _retry_later(self, room: Room, access: _Access) -> None:
        timeouts = self._stale[room.name].timeouts if room.is_stale else 0
        if access is _Access.TIMED_OUT:
            timeouts += 1
        self._make_stale(room, _Refresh(self._turn.world_time + RETRY_S, timeouts))

    def _is_backing_off(self, room: Room) -> bool:
        return room.is_stale and self._stale[room.name].due > 0

    def next_due(self) -> float:
        """Return when `run` is next needed, or infinity."""
        if not self._stale:
            return inf
        return max(0.0, next(iter(self._stale.values())).due - self._dispatcher.world_offset)

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Bring the stale rooms up to date that are due."""
        max_size = self._turn.size + CLEANUP_BYTES_PER_TICK
        while self.next_due() <= self._turn.now and self._turn.size <= max_size and has_time_left():
            name, refresh = next(iter(self._stale.items()))
            room = self._rooms.get(name)
            if room is None or room.closing or not room.is_stale:
                del self._stale[name]
                continue
            hook = self._hook_of(room.watched)
            if hook is None or refresh.timeouts >= MAX_TIMEOUTS:
                self._members.close_now(room)
                continue
            key = key_of(hook.name, name, hook.version)
            self._router.run_timed(guard, key, hook.name, partial(self._confirm, [room]))
