"""Syncs the shared fields of a room's object to the room's clients.

Invariant: a client's copy equals what it may see of the object as of the last entry whose outputs it has
received. Stored fields need no per-client state, because the store records each change. `fast_fields` handles
the fields that are not stored.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Set
from math import inf
from typing import Any

from connserver.cluster.messages import OutputKind
from connserver.errors import PluginLoadError
from connserver.limits import OBJECT_BYTES
from connserver.protocol.ids import format_oid
from connserver.protocol.model import Message, pack
from connserver.protocol.objects import Object
from connserver.protocol.records import pack_record
from partition.declared.plugin_table import PluginTable, RoomKind
from partition.features.dispatcher import Dispatcher
from partition.features.rooms.room import NOT_CONNECTED, Room, Viewer
from partition.features.rooms.room_registry import RoomRegistry
from partition.features.sync.audiences import NOBODY, edits_in, teams_in
from partition.features.sync.fast_fields import Changes, FastFields, present
from partition.features.sync.following import move_followers
from partition.features.sync.full_state import FullState, FullStates
from partition.features.sync.rewind import recorded
from partition.features.sync.snapshots import Snapshot
from partition.features.sync.unknown_names import UnknownNames
from partition.features.sync.updates import Updates
from partition.features.sync.visibility import Connections, Visibility
from partition.kernel.turn import TurnBuilder
from partition.messages.operations import Binding
from partition.objects.live_objects import Entries
from partition.objects.schema.kinds import Kind
from partition.objects.shared_change import SharedChange, shared_state
from partition.objects.teams import Teams


class RoomStates:
    """Sends the shared fields of a group's rooms."""

    def __init__(self, rooms: RoomRegistry, dispatcher: Dispatcher, turn: TurnBuilder) -> None:
        self.rooms = rooms
        self._dispatcher = dispatcher
        self._store = dispatcher.store
        self._turn = turn
        self._queue: deque[int] = deque()
        """The objects of the rooms that are left to publish in this round."""
        self._unknown_names = UnknownNames(dispatcher.warn) if dispatcher.warn is not None else None

    def load(self) -> None:
        """Make the first tick send all fast fields, because it is unknown which values the clients have."""
        for room in self.rooms.with_objects():
            self._store.fast_changed(room.object, {})

    def gateway_connected(self, gateway: int) -> None:
        """Resend the fast fields to a gateway's rooms, because updates on its last connection may have been
        lost.
        """
        for room in self.rooms.with_objects():
            if gateway in room.connections():
                room.fast = None
                for session in room.at_gateway(gateway):
                    room.viewers[session].sent_ack = 0
                self._store.fast_changed(room.object, {})

    def plugins_changed(self, former: PluginTable) -> set[str]:
        """Reset the caches, and return the kinds of rooms whose full state has a new shape."""
        plugins = self._dispatcher.plugins
        changed = {
            name
            for name in former.rooms.keys() | plugins.rooms.keys()
            if _form(former, name) != _form(plugins, name)
        }
        for room in self.rooms.with_objects():
            room.fast = room.updates = room.teams = None  # they refer to the old classes
            self._store.fast_changed(room.object, {})
        if self._unknown_names is not None:
            self._unknown_names.reset()
        return changed

    # --- stored fields ---

    def publish(self, room: Room, kind: Kind, change: SharedChange, newcomers: Set[int]) -> None:
        """Send a change of stored fields, except to `newcomers`, who get the full state."""
        if room.closing or room.is_stale or not room.connections():
            room.teams = None
            return  # members keep the final state while `on_leave` runs for each in turn
        if change.former is None:
            self.refresh(room, newcomers)
            return
        delta = change.difference(kind)
        moved = self._change_teams(room, kind, change, delta) - newcomers if kind.teams else NOBODY
        teams = room.teams or self._read_teams(room, kind)
        visibility = Visibility(kind.shared)
        parts = visibility.split(room, teams, delta, lambda: change.states(kind))
        for connections, part in visibility.deliveries(room, teams, parts, left_out=moved | newcomers):
            self._send(connections, {"msg": "room.shared", "room": room.name, **part})
        full_states: FullStates = {}
        for session in sorted(moved):  # as after a resume, so that nothing of its former teams remains
            self.send_full_state(room, room.viewers[session], full_states)
        if self._unknown_names is not None and not visibility.is_open:
            self._unknown_names.check_entries(room, kind, teams, change.states(kind)[1])

    def _change_teams(self, room: Room, kind: Kind, change: SharedChange, delta: Any) -> Set[int]:
        """Adopt the teams after a change, and return the sessions whose teams differ."""
        fields = {*delta.get("set", ()), *(path[0] for _, path, _ in edits_in(delta))}
        if fields.isdisjoint(kind.teams):
            return NOBODY
        former = teams_in(kind, shared_state(kind, change.former))
        room.teams = teams_in(kind, shared_state(kind, change.image))
        return NOBODY.union(*map(room.viewers_of, room.teams.moved_since(former)))

    def _read_teams(self, room: Room, kind: Kind) -> Teams:
        room.teams = teams_in(kind, shared_state(kind, self._store.image(room.object)) if kind.teams else {})
        return room.teams

    def check_audience(self, room: Room, audience: list[str]) -> None:
        """Tell a developer if an event's audience names no team or member."""
        if self._unknown_names is not None and (kind := self._kind_of(room)) is not None:
            teams = room.teams or self._read_teams(room, kind)
            self._unknown_names.check(room, kind, teams, audience, "an event")

    def refresh(self, room: Room, newcomers: Set[int] = frozenset()) -> None:
        """Send the full state to all clients except `newcomers`."""
        if room.watched:
            self._send_watched(room, room.connections_except(newcomers))
            return
        room.teams = None
        full_states: FullStates = {}
        for viewer in room.viewers.values():
            if viewer.session not in newcomers:
                self.send_full_state(room, viewer, full_states)

    def send_full_state(
        self, room: Room, viewer: Viewer, full_states: FullStates, seq: int | None = None
    ) -> None:
        """Send a client everything that it may see of its room.

        `full_states` caches each room's state, so that it is read and packed once for all simultaneous
        recipients. The client expects the events after `seq`, which defaults to the newest.
        """
        if viewer.binding == NOT_CONNECTED:
            return
        if room.watched:
            self._send_watched(room, room.connections_of([viewer.session]))
            return
        state = full_states.get(room.oid)
        if state is None:
            state = full_states[room.oid] = self._full_state(room)
        # Sent even if nothing is shared: the client waits for it, and learns its key without a join reply.
        key = room.key(viewer.user, viewer.name)
        if seq is None:
            seq = room.history.last
        head: Message = {"msg": "room.shared", "room": room.name, "key": key, "seq": seq}
        updates = self._updates(room)
        if updates is not None:
            if updates.declared.declared.live:
                head["live"] = True
            if timing := _timing(updates.declared):
                head |= {"t": round(updates.state_time(self._turn.now), 3), **timing}
        viewer.sent_ack = viewer.acked
        viewer.reads_compact = True  # until its gateway says otherwise
        if viewer.acked:
            head["ack"] = viewer.acked
        gateway, connection = viewer.binding
        self._turn.output(gateway, [connection], OutputKind.EVENT, state.message(head, room, viewer, key))

    def _send_watched(self, room: Room, connections: Connections) -> None:
        """Send the full state of a watched object. All watchers see the same, so a gateway gets one copy."""
        image = self._store.image(room.watched)
        kind = self._dispatcher.plugins.kinds.of_image(image) if image is not None else None
        if kind is not None:
            # `on_watch` has just loaded the object, which determines `Kind.differs`.
            head: Message = {
                "msg": "room.shared",
                "room": room.name,
                "key": format_oid(room.watched),
                "seq": 0,
            }
            self._send(connections, {**head, "set": shared_state(kind, image), "all": True})

    def _full_state(self, room: Room) -> FullState:
        kind = self._kind_of(room)
        live = self._live(room)
        if kind is None:
            return FullState(Visibility(()), Teams(), {})
        stored = shared_state(kind, self._store.image(room.object))
        teams = teams_in(kind, stored)
        state = FullState(Visibility(kind.shared), teams, stored)
        if kind.fast and live is not None:
            move_followers(self.rooms, room, live)  # after a failover they have their stored views
            state.fast = room.fast
            if state.fast is None:
                state.fast = FastFields(kind, live, *self._present(room, kind, live))
                if sum(map(len, room.connections().values())) == 1:
                    # with other clients present, the next tick sends everything instead
                    room.fast = state.fast
            if room.object in self._store.changed_fast:
                state.changed = self._present(room, kind, live)[0]
        if self._unknown_names is not None:
            fast = state.changed or (state.fast.values if state.fast is not None else {})
            self._unknown_names.check_entries(room, kind, teams, stored | fast)
        return state

    # --- fast fields ---

    @property
    def has_changes(self) -> bool:
        """Whether fast fields or views have changed."""
        return bool(self._store.changed_fast or self.rooms.moved_views)

    @property
    def is_busy(self) -> bool:
        """Whether some rooms are left to publish."""
        return bool(self._queue)

    def use_plain_updates(self, name: str, binding: Binding) -> None:
        """Record that a connection cannot read a room's compact updates."""
        room = self.rooms.get(name)
        viewer = room.by_binding.get(binding) if room is not None else None
        if viewer is not None:
            viewer.reads_compact = False

    def claim_after_tick(self, room: Room) -> bool:
        """After a room's tick, claim a slot for its changes. Return whether an update is due."""
        if room.object not in self._store.changed_fast and room.name not in self.rooms.moved_views:
            return False
        updates = room.updates or self._updates(room)
        return updates is not None and updates.claim_after_tick(self._turn.now)

    def publish_tick(self, oid: int) -> None:
        """Send the update that `claim_after_tick` has claimed for the room with this object."""
        room = self.rooms.of_object(oid)
        # After a reload the claim is gone, and the next round sends everything.
        if room is not None and room.updates is not None and (time := room.updates.take_claim()) is not None:
            self._publish_fast(room, room.updates, time)

    def begin(self, is_due: Callable[[Room], bool]) -> None:
        """Queue the rooms that have changes and are due."""
        changed = self._store.changed_fast
        for oid in sorted({*changed, *(room.object for room in self.rooms.moved_views.values())}):
            room = self.rooms.of_object(oid)
            if room is None:
                changed.pop(oid, None)
            elif is_due(room):
                self._queue.append(oid)
        for name in [name for name, room in self.rooms.moved_views.items() if not room.kind]:
            del self.rooms.moved_views[name]

    def publish_fast(self, has_time_left: Callable[[], bool]) -> None:
        """Send the queued rooms' changes until the time slice ends, skipping those that a tick will send."""
        changed = self._store.changed_fast
        moved = self.rooms.moved_views
        while self._queue and has_time_left():
            room = self.rooms.of_object(self._queue.popleft())
            if room is None or not (room.object in changed or room.name in moved):
                continue
            updates = room.updates or self._updates(room)
            if updates is None:
                changed.pop(room.object, None)
                moved.pop(room.name, None)
            elif (time := updates.claim_between_ticks(self._turn.now)) is not None:
                self._turn.end_if_large()
                self._publish_fast(room, updates, time)

    def flush(self, room: Room, *, is_last: bool) -> None:
        """Send all of a room's changes now, because viewers are about to be removed: all if `is_last`."""
        self._turn.send_postponed()
        if room.object not in self._store.changed_fast:
            return
        updates = self._updates(room)
        if updates is None:
            return
        has_claim = updates.claim_extra(self._turn.now)
        if has_claim or is_last:
            self._publish_fast(room, updates, self._turn.now)

    def _publish_fast(self, room: Room, updates: Updates, time: float) -> None:
        """Send what has changed in a room's fast fields, views and acknowledgements."""
        # Otherwise the first output would build a newcomer's full state halfway through this update.
        self._turn.send_postponed()
        entries = self._store.changed_fast.pop(room.object, None) or {}
        self.rooms.moved_views.pop(room.name, None)
        if room.closing:
            return
        kind = updates.declared.kind
        live = self._live(room)
        if room.followers and live is not None:
            move_followers(self.rooms, room, live)
        if kind is not None and live is not None and kind.rewinds:
            room.past = recorded(room.past, updates.declared, live, entries, round(time, 3))
        changes: Changes = []
        if kind is None or live is None or not (kind.fast and room.connections()):
            room.fast = None
        elif entries or room.fast is None or not room.fast.is_current(live):
            if updates.send_floats(room, live, time, self._turn):
                return
            changes = self._fast_changes(room, kind, live, entries)
        updates.send(room, time, changes, self._turn)

    def _fast_changes(self, room: Room, kind: Kind, live: Object, entries: Entries) -> Changes:
        fast = room.fast
        teams = room.teams or self._read_teams(room, kind)
        if fast is None:
            fast = room.fast = FastFields(kind, live, *self._present(room, kind, live))
            return list(fast.resync_all(room, teams))
        values, size = present(kind, live, entries)
        fast.max_bytes += size
        if fast.of is not live or fast.max_bytes > OBJECT_BYTES:
            fast.of = live
            values, fast.max_bytes = self._present(room, kind, live)
            entries = dict.fromkeys(values)
        if self._unknown_names is not None:
            self._unknown_names.check_entries(room, kind, teams, values)
        return fast.publish(values, entries, room, teams)

    def _present(self, room: Room, kind: Kind, live: Object) -> tuple[Message, int]:
        """Return the current fast fields and their size. If they are too large, report it and return them
        empty.
        """
        values, size = present(kind, live)
        was_oversized, room.is_oversized = room.is_oversized, size > OBJECT_BYTES
        if not room.is_oversized:
            return values, size
        if not was_oversized:
            self._dispatcher.report(
                f"room {room.name}: its fast fields have {size} bytes, more than {OBJECT_BYTES}, so members "
                "see them empty: remove entries that are not needed, or use several rooms"
            )
        return {field.name: {} for field in kind.fast}, size

    def _updates(self, room: Room) -> Updates | None:
        """The updates of a room; None while no plugin declares its kind."""
        declared = self._dispatcher.plugins.rooms.get(room.kind)
        if room.updates is None and declared is not None:
            room.updates = Updates(declared)
        return room.updates

    # --- the last state of a membership ---

    def snapshot(self, room: Room) -> Snapshot | None:
        """Copy a room's state without decoding it. Returns None if its object is gone or unreadable."""
        kind = self._kind_of(room)
        live = self._live(room) if kind is not None else None
        image = self._store.image(room.object)
        if kind is None or live is None or image is None:
            return None
        fast = {field.name: live.__dict__[field.name] for field in kind.fast}
        return Snapshot(image, pack_record(fast), kind.schema)

    # --- objects ---

    def _send(self, connections: Connections, message: Message) -> None:
        body = pack(message)
        for gateway, targets in connections.items():
            self._turn.output(gateway, targets, OutputKind.EVENT, body)

    def _kind_of(self, room: Room) -> Kind | None:
        room_kind = self._dispatcher.plugins.rooms.get(room.kind)
        return room_kind.kind if room_kind is not None else None

    def _live(self, room: Room) -> Object | None:
        """Return the live object. Loading it determines `Kind.differs`."""
        try:
            return self._store.live(room.object)
        except PluginLoadError:
            return None  # each callback on the object fails with an incident that has the reason


def _form(plugins: PluginTable, name: str) -> object:
    room = plugins.rooms.get(name)
    if room is None or room.kind is None:
        return None, {}
    return shared_form(room.kind), _timing(room)


def _timing(room: RoomKind) -> Message:
    """Return the rates and input methods for a kind's full state, or nothing unless it is real-time."""
    has_fast_fields = room.kind is not None and room.kind.fast
    if not (has_fast_fields or room.declared.ticks or any(method.fast for method in room.methods.values())):
        return {}
    timing: Message = {"send_hz": _rate(room.declared.send_hz)}
    if room.tick_period_s < inf:
        timing["tick_hz"] = _rate(1 / room.tick_period_s)
    timing["inputs"] = [*room.inputs]
    return timing


def _rate(hz: float) -> float:
    """A rate as it was declared: without the rounding error of its period, and an integer if it is whole."""
    hz = float(f"{hz:.12g}")
    return int(hz) if hz.is_integer() else hz


def shared_form(kind: Kind) -> object:
    """Return everything that determines how clients see objects of a kind, or None if they see nothing."""
    fields = [(field.name, field.shared, field.type.members) for field in (*kind.shared, *kind.fast)]
    translated = [field.type.name for field in kind.translated if field.shared]
    return (kind.schema, fields, translated) if fields else None
