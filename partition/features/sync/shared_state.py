"""Sends the shared state of rooms, users and watched objects: in full to a newcomer, and then as deltas.

Changes and newcomers are buffered until the turn's next output. This coalesces simultaneous changes, and
keeps them in order with everything else that is sent.

Invariant: a connection gets the full state before any change of it, and never the name of a hidden entry.
"""

from __future__ import annotations

from msgspec import Struct

from connserver.cluster.messages import OutputKind
from connserver.plugin.rooms import RoomObject
from connserver.protocol.model import pack
from partition.declared.plugin_table import PluginTable
from partition.features.dispatcher import GroupOutcomes
from partition.features.rooms.room import NOT_CONNECTED, Room, Viewer
from partition.features.sessions.initial_state_rates import InitialStateRates
from partition.features.sessions.user_states import UserStates
from partition.features.state_events import StateEvent
from partition.features.sync.addressed_events import events_for
from partition.features.sync.audiences import own_name
from partition.features.sync.full_state import FullStates
from partition.features.sync.outdated_states import OutdatedStates
from partition.features.sync.room_states import RoomStates
from partition.kernel.signals import Signal
from partition.kernel.turn import TurnBuilder
from partition.messages.pending_requests import RequestSource
from partition.objects.schema.kinds import Kind
from partition.objects.shared_change import SharedChange, combined


class _Newcomer(Struct, frozen=True):
    """A session that has joined a room, or has a new connection.

    `has_state` means that its client already has the state. `events` is the history to replay, and `reply` is
    the join's source and reply. `resumed` means that the client may have volatile values that have since been
    removed. `seq` is where the client starts counting, unless that is the room's newest event.
    """

    room: Room
    session: int
    has_state: bool
    events: list[bytes]
    reply: tuple[RequestSource, bytes] | None
    resumed: bool
    seq: int | None


class SharedState:
    """The shared fields of a group's rooms and users."""

    def __init__(
        self,
        outcomes: GroupOutcomes,
        room_states: RoomStates,
        user_states: UserStates,
        rates: InitialStateRates,
        outdated: OutdatedStates,
        turn: TurnBuilder,
    ) -> None:
        self.watched_changed: Signal[[list[int]]] = Signal()
        """Changes of these watched objects are buffered, and the next output will send them."""
        self._dispatcher = outcomes.dispatcher
        self._store = outcomes.dispatcher.store
        self._rooms = room_states.rooms
        self._room_states = room_states
        self.user_states = user_states
        self.rates = rates
        self._outdated = outdated
        self._turn = turn
        self._changes: dict[int, list[SharedChange]] = {}
        """What has changed since the last output, by object."""
        self._newcomers: list[_Newcomer] = []
        """The newcomers since the last output."""
        self._broadcasts: list[StateEvent] = []
        """The changes of the game's states since the last output."""
        self._send_all = self._send  # `postpone` requires the same function each time
        outcomes.shared_changed.connect(self._changed)

    # --- buffering until the next output ---

    def _changed(self) -> None:
        """Buffer the store's changes to shared objects."""
        changes, self._store.shared_changes = self._store.shared_changes, []
        for change in changes:
            self._changes.setdefault(change.image.oid, []).append(change)
        self._turn.postpone(self._send_all, 0)
        if self._rooms.watching:
            watched = {change.image.oid for change in changes} & self._rooms.watching.keys()
            if watched:
                self.watched_changed.emit(sorted(watched))

    def broadcast(self, event: StateEvent) -> None:
        """Buffer an event of a game state."""
        self._broadcasts.append(event)
        self._turn.postpone(self._send_all, len(event.body))

    def send_initial_state(
        self,
        room: Room,
        viewer: Viewer,
        *,
        has_state: bool = False,
        is_first: bool = False,
        reply: tuple[RequestSource, bytes] | None = None,
        resumed: bool = False,
        rewound_seq: int | None = None,
    ) -> None:
        """Send a viewer the state of its room, the reply to its join, past events and volatile values.

        `is_first` means that its client has nothing of this membership yet. A resume sends the events itself.
        """
        seq = None
        events: list[bytes] = []
        if is_first and viewer.since is not None and viewer.since < room.history.last:
            # With the newest `seq`, the client would discard the events since its join as duplicates.
            seq = viewer.since + viewer.history
            if not resumed:
                _, events = room.history.since(viewer.since)
        if rewound_seq is not None:
            events.insert(0, pack({"msg": "room.anew", "room": room.name, "seq": rewound_seq}))
        newcomer = _Newcomer(
            room=room,
            session=viewer.session,
            has_state=has_state,
            events=events,
            reply=reply,
            resumed=resumed,
            seq=seq,
        )
        self._newcomers.append(newcomer)
        size = 0 if has_state else self._store.size_of(room.object)
        self._turn.postpone(self._send_all, size + sum(map(len, events)))
        if room.watched:
            self._turn.send_postponed()  # `on_watch` has allowed this state, and might refuse a later one

    def refresh_watchers(self, room: Room) -> None:
        """Send the full state of a stale watch room, and its changes from now on."""
        self._turn.send_postponed()  # skips the room's buffered changes, which the full state includes
        room.is_stale = False
        self._turn.logs_outputs = True
        self._room_states.refresh(room)

    def _send(self) -> None:
        if self._broadcasts:
            events, self._broadcasts = self._broadcasts, []
            self.user_states.broadcast(events)
        changes, self._changes = self._changes, {}
        newcomers, self._newcomers = self._newcomers, []
        needs_state = {
            (newcomer.room.oid, newcomer.session) for newcomer in newcomers if not newcomer.has_state
        }
        for oid, several in changes.items():
            change = combined(several)
            kind = self._dispatcher.plugins.kinds.of_image(change.image)
            room = self._rooms.of_object(oid)
            if oid in self._outdated.objects:
                self._refresh(oid)
            elif kind is not None and not issubclass(kind.cls, RoomObject):
                self.user_states.publish(kind, change)
            elif kind is not None and room is not None:
                self._publish(room, kind, change, needs_state)
            if oid in self._rooms.watching and kind is not None and change.image.data is not None:
                for watch_room in self._rooms.watching[oid].values():
                    self._publish(watch_room, kind, change, needs_state)
        full_states: FullStates = {}
        for newcomer in newcomers:
            key = newcomer.room.oid, newcomer.session
            self._send_initial_state(newcomer, full_states, send_state=key in needs_state)
            needs_state.discard(key)

    def _publish(
        self, room: Room, kind: Kind, change: SharedChange, needs_state: set[tuple[int, int]]
    ) -> None:
        left_out = {session for number, session in needs_state if number == room.oid}
        self._room_states.publish(room, kind, change, left_out)

    def _send_initial_state(self, newcomer: _Newcomer, full_states: FullStates, *, send_state: bool) -> None:
        room = newcomer.room
        viewer = newcomer.room.viewers.get(newcomer.session)
        before = self._turn.size
        if viewer is not None and (room.kind or room.watched) and send_state:
            self._room_states.send_full_state(room, viewer, full_states, newcomer.seq)
        if newcomer.reply is not None:
            (gateway, connection, sequence), body = newcomer.reply
            self._turn.output(gateway, [connection], OutputKind.REPLY, body, sequence)
        if viewer is None or viewer.binding == NOT_CONNECTED:
            return
        gateway, connection = viewer.binding
        for event in events_for(newcomer.events, own_name(viewer, room.key(viewer.user, viewer.name))):
            self._turn.output(gateway, [connection], OutputKind.EVENT, event)
        resumed = newcomer.resumed or bool(room.kind)
        if room.volatile is not None or (resumed and room.loaded):
            volatile = self._rooms.volatile(room)
            for values in volatile.snapshot(viewer.session, self._turn.now, resumed=resumed):
                self._turn.output(gateway, [connection], OutputKind.VOLATILE, values)
        self.rates.add(viewer.user, self._turn.size - before)

    # --- plugin changes ---

    def plugins_changed(self, former: PluginTable) -> None:
        """Resend the full state wherever the new plugins share different fields."""
        room_kinds = self._room_states.plugins_changed(former)
        self._outdated.add(room_kinds, has_users=self.user_states.differ_from(former))
        self.refresh_some()

    @property
    def is_outdated(self) -> bool:
        """Whether `refresh_some` has something to do."""
        return self._outdated.has_work

    def refresh_some(self) -> None:
        """Send the full state for a batch of outdated objects."""
        for oid in self._outdated.next_batch():
            self._refresh(oid)
        self._outdated.end_if_done()

    def _refresh(self, oid: int) -> None:
        """Send the full state to all clients that see an object."""
        self._outdated.objects.pop(oid, None)
        self._turn.logs_outputs = True
        room = self._rooms.of_object(oid)
        if room is not None:
            self._room_states.refresh(room)
        else:
            self.user_states.refresh(oid)
