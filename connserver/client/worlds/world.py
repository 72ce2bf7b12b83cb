"""The client's copy of one world, and the application's interface to it."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import Any, Final, Generic, NamedTuple

from connserver.client.events import RoomLost
from connserver.client.inputs import Inputs
from connserver.client.reading import number
from connserver.client.room import Room
from connserver.client.shares import S, local_time
from connserver.client.timeline import ease
from connserver.client.worlds.entity import Entity
from connserver.client.worlds.inputs import WALK, AvatarInputs
from connserver.client.worlds.link import Link
from connserver.client.worlds.prediction import predict_steer
from connserver.client.worlds.tiles import ChunkLoader, WorldMap
from connserver.client.worlds.trajectory import is_teleport
from connserver.client_constants import CHUNK_TILES, DELAY_TICKS, MAX_STEER_DELAY_S, UPKEEP_S
from connserver.errors import SessionExpired, SessionKicked, SessionReplaced
from connserver.protocol.model import Message, Value
from connserver.protocol.world_state import TrackedEntity, WorldChanges, WorldEvent, WorldState

EVENT_TYPES: Final = ("map", "chunk", "state", "tracked", "enter", "change", "leave", "event", "left")
_MAP_IDENTITY: Final = ("name", "instance", "digest", "layers", "editable")
_END_REASONS: Final[dict[type, str]] = {
    StopAsyncIteration: "closed",
    SessionExpired: "expired",
    SessionKicked: "kicked",
    SessionReplaced: "replaced",
}


def end_reason(error: BaseException) -> str:
    """Return the value of `gone` for the exception that has ended a room's events."""
    return _END_REASONS.get(type(error), "lost")


class _DelayedFrame(NamedTuple):
    """The removals and events of a frame, and the local time at which the render time reaches it."""

    due_at: float
    leaving: list[Entity[Any]]
    events: list[WorldEvent]


class World(Generic[S]):
    """The client's view of a [world](../worlds.md), returned by `Client.world`.

    The avatar responds to `steer` at once, because its movement is predicted, unless the world was joined
    with `chunks=False`.

    * `name`: the world's name.
    * `me`: the player's avatar, an `Entity` that is also in `entities`.
    * `map`: the `WorldMap` that the avatar is on.
    * `gone`: "" while the client is in the world, and then why it is not: `left` by `leave`, `replaced` by
      another session of the user, `removed` by the game, `lost` if it could not be rejoined after a new
      login, or `closed`, `expired` or `kicked` if the session has ended.

    Example:

        realm = await me.world("realm")
        realm.on("event", lambda event: print(event.name, event.fields))
        realm.walk_to(40, 30)
        print(realm.me.fields, realm.of_kind("monster"))
    """

    me: Entity[S]
    map: WorldMap

    def __init__(self, name: str, link: Link, *, chunks: bool = True) -> None:
        self.name = name
        self.gone = ""
        self._link = link
        self._room: Room[Any]
        """The room that stands for the membership. `Worlds.join` sets it once the join has returned."""
        self._state = WorldState()
        self._entities: dict[str, Entity[Any]] = {}
        self._listeners: dict[str, list[Callable[[Any], object]]] = {}
        self._inputs = AvatarInputs(link)
        self._rejections = Inputs(name)
        """Only logs the inputs that the server has rejected; `_inputs` sends them."""
        self._loader = ChunkLoader(name, link)
        self._wants_chunks = chunks
        self._upkeep: asyncio.TimerHandle | None = None
        self._place: list[object] = []
        """The values of _MAP_IDENTITY."""
        self._delay = self._eased_at = 0.0
        """How far `render_time` is behind the server's clock (0 until first read), and when it was eased."""
        self._delayed: deque[_DelayedFrame] = deque()
        self._delay_timer: asyncio.TimerHandle | None = None

    # --- for the application --------------------------------------------------------------------------------

    @property
    def entities(self) -> Mapping[str, Entity[Any]]:
        """The entities in view, by ID. It changes whenever the task awaits something."""
        return self._entities

    @property
    def state(self) -> Mapping[str, Any]:
        """The fields of the world-wide state, such as the time of day."""
        return self._state.state

    @property
    def tracked(self) -> Mapping[str, TrackedEntity]:
        """The entities that the avatar tracks at any distance, by ID."""
        return self._state.tracked

    def of_kind(self, kind: str, /) -> list[Entity[Any]]:
        """Return the entities of one kind that are in view. With generated types, their fields are typed."""
        return [entity for entity in self._entities.values() if entity.kind == kind]

    @property
    def render_time(self) -> float:
        """The server time at which other entities are drawn now: about two ticks and a round trip ago."""
        now = local_time()
        latency = self._link.rtt() / 2
        goal = latency + min(latency, MAX_STEER_DELAY_S) + DELAY_TICKS / self._state.description["hz"]
        self._delay = ease(self._delay, goal, now - self._eased_at) if self._delay else goal
        self._eased_at = now
        return self._link.now() - self._delay

    def on(self, type: str, listener: Callable[[Any], object]) -> Callable[[], None]:
        """Add a listener, and return a function that removes it.

        * `enter`, `change`, `leave`: an `Entity` has come into view, has a new route or field values, or has
          left the view. A listener for `enter` is called at once for the current entities.
        * `event`: a `WorldEvent`.
        * `map`: the `WorldMap`, at once and whenever the map or its instance changes, or a reload edits it.
        * `chunk`: `(x, y, size)` of a square of the map that has loaded or changed. One tile has size 1.
        * `state`, `tracked`: the value of that attribute, at once and whenever it changes.
        * `left`: the value of `gone`. This is the last event.

        `leave` and `event` are delayed like the movement of their entity.
        """
        if type not in EVENT_TYPES:
            raise ValueError(f"a world has no event type {type!r}; use one of {', '.join(EVENT_TYPES)}")
        listeners = self._listeners.setdefault(type, [])
        listeners.append(listener)
        current: dict[str, Iterable[object]] = {
            "map": [self.map],
            "state": [self.state],
            "tracked": [self.tracked],
            "enter": list(self._entities.values()),
            "left": [self.gone] if self.gone else [],
        }
        for value in current.get(type, ()):
            listener(value)

        def stop() -> None:
            if listener in listeners:
                listeners.remove(listener)

        return stop

    def walk_to(self, x: float, y: float, elevation: float | None = None) -> int:
        """Walk to a point along a path that the server finds, and return the input's number.

        On a map with floors, `elevation` chooses one. By default it is the avatar's.
        """
        self._inputs.release()
        if elevation is not None and self.map.floors:
            return self.input(WALK, x=x, y=y, elevation=elevation)
        return self.input(WALK, x=x, y=y)

    def steer(self, dx: float, dy: float) -> None:
        """Walk in the direction of a vector until the next call, at full speed; (0, 0) stops.

        Only changes are sent, and slight ones less often, so it can be called on every frame.
        """
        if self._inputs.hold(dx, dy):
            self._update()

    def input(self, method: str, /, **fields: Value) -> int:
        """Send an input to a fast method of the avatar, like `Room.input`."""
        fields = self._link.check_input(self._state.zone, method, fields)
        if self.gone:
            return 0
        input_number = self._inputs.send(method, fields, self.render_time)
        self._schedule_upkeep()
        return input_number

    async def call(self, method: str, /, **fields: Value) -> Message:
        """Call a method of the avatar, like `Room.call`."""
        return await self._room.call(method, **fields)

    async def leave(self) -> None:
        """Leave the world."""
        self._end("left")
        await self._room.leave()

    # --- for the client -------------------------------------------------------------------------------------

    async def _watch(self) -> None:
        """End when the room that stands for the membership does."""
        try:
            async for event in self._room.events():
                if isinstance(event, RoomLost):
                    self._end("lost")
                    return
            self._end(self._room._end_reason or "closed")
        except (
            Exception
        ) as error:  # whatever has ended the session, which the application gets from its calls
            self._end(end_reason(error))

    def _end(self, reason: str) -> None:
        if not self.gone:
            self._show_delayed(inf)
            self.gone = reason
            if self._upkeep is not None:
                self._upkeep.cancel()
            self._notify("left", [reason])

    def _restart(self) -> None:
        """Prepare for a new connection."""
        self._state.restart()
        self._inputs.redirect("")
        self._loader.loading.clear()

    def _receive(self, frame: Message) -> bool:
        """Apply a frame. Returns False if it is from a zone that the avatar has left."""
        state = self._state
        inputs = self._inputs
        is_active = bool(self._entities) and (inputs.needs_upkeep or self.me._trajectory is not None)
        avatar = state.entities.get(state.avatar) if is_active else None
        # Applying the frame changes `avatar` in place. An idle avatar needs no comparison, and is None.
        before = (avatar.route, avatar["speed"]) if avatar else None
        changes = None if self.gone else state.apply(frame)
        if changes is None:
            return False
        inputs.acknowledge(state.ack, changes.lost)
        if changes.is_full:
            inputs.any_angle = bool(state.description.get("any_angle"))
            inputs.redirect(state.zone)
        is_new_place = changes.is_full and self._set_map(state.description["map"])
        if changes.squares:
            self._notify("chunk", changes.squares)
        if changes.has_new_state:
            self._notify("state", [self.state])
        if changes.has_new_tracked:
            self._notify("tracked", [self.tracked])
        self._apply(changes, 0.0 if is_new_place else number(frame, "t"))
        has_teleported = bool(avatar and before and is_teleport(before[0], avatar.route))
        if is_new_place or has_teleported:
            inputs.teleported()
        elif avatar and before and avatar["speed"] != before[1]:
            inputs.steer_again()
        if changes.is_full:
            self.me = self._entities[state.avatar]
        if changes.is_full or before:
            self._update(has_teleported=has_teleported)
        return True

    def _set_map(self, description: Mapping[str, Any]) -> bool:
        """Return whether the avatar is on another map or instance now."""
        place = [description.get(name) for name in _MAP_IDENTITY]
        is_new_place = place[:2] != self._place[:2]  # the name and the instance
        if is_new_place:
            self._show_delayed(inf)
            for entity in self._entities.values():
                entity._trajectory = None
        if place != self._place:
            chunks = self._state.chunks if description.get("editable") else self._loader.chunks
            self._place, self.map = place, WorldMap(description, chunks)
            self._notify("map", [self.map])
        return is_new_place

    def _apply(self, changes: WorldChanges, time: float) -> None:
        """Apply a frame's changes. Removals and others' events wait until `time` is drawn, unless it is 0."""
        entities = self._entities
        avatar = self._state.avatar
        now = self._link.now
        events = changes.events if self._listeners.get("event") else []
        if changes.left or events:
            events = self._delay_until(time, [entities[seen.id] for seen in changes.left], events)
        entered = []
        changed = [entities[seen.id] for seen in changes.changed]
        for seen in changes.entered:
            if (entity := entities.get(seen.id)) is None:
                entities[seen.id] = Entity(seen, now, now if seen.id == avatar else self._read_render_time)
                entered.append(entities[seen.id])
            else:  # it has returned before its removal was shown
                entity._seen = seen
                entity._departure = None
                changed.append(entity)
        for entity in changed:
            entity.kind = entity._seen.kind
            if entity._trajectory is not None and entity.id != avatar:
                entity._follow_route()
        if self._listeners:
            self._notify("enter", entered)
            self._notify("change", changed)
            self._notify("event", events)

    def _delay_until(
        self, time: float, leaving: list[Entity[Any]], events: list[WorldEvent]
    ) -> list[WorldEvent]:
        """Queue removals and events until `time` is drawn, and return the events that do not wait."""
        wait_s = min(time - self.render_time, self._delay)
        avatar = self._state.avatar
        later = _DelayedFrame(local_time() + wait_s, leaving, [])
        for entity in leaving:
            entity._departure = later
        if wait_s <= 0 and not self._delayed:
            self._show(later)
            return events
        later.events.extend(event for event in events if event.entity != avatar)
        self._delayed.append(later)
        if len(self._delayed) == 1:
            self._show_delayed()
        return [event for event in events if event.entity == avatar]

    def _show_delayed(self, ahead_s: float = 0.0) -> None:
        """Show the removals and events that are due within `ahead_s`, and set a timer for the next."""
        delayed = self._delayed
        now = local_time()
        while delayed and delayed[0].due_at <= now + ahead_s:
            self._show(delayed.popleft())
        if self._delay_timer is not None:
            self._delay_timer.cancel()
        if delayed:
            wait_s = delayed[0].due_at - now
            self._delay_timer = asyncio.get_running_loop().call_later(wait_s, self._show_delayed)

    def _show(self, frame: _DelayedFrame) -> None:
        left = [self._entities.pop(entity.id) for entity in frame.leaving if entity._departure is frame]
        frame.leaving.clear()  # breaks the reference cycle
        self._notify("leave", left)
        self._notify("event", frame.events)

    def _read_render_time(self) -> float:
        return self.render_time

    def _chunk_answered(self, reply: Message) -> None:
        key = self._loader.answered(reply)
        if key is not None and key[0] == self.map.digest and not self.gone:
            self._notify("chunk", [(key[1] * CHUNK_TILES, key[2] * CHUNK_TILES, CHUNK_TILES)])
        self._update()

    @property
    def _loads_chunks(self) -> bool:
        return self._wants_chunks and not self.map.editable

    def _update(self, *, has_teleported: bool = False) -> None:
        """Send due inputs, predict the avatar and load the chunks around it. An idle bot has no timer."""
        if self.gone:
            return
        self._inputs.flush()
        self._predict(has_teleported)
        if self._loads_chunks:
            self._loader.load_around(self.map, *self.me.position, self._state.description["sight"])
        self._schedule_upkeep()

    def _predict(self, has_teleported: bool) -> None:
        """Draw the avatar on the route that the server will have after the pending steers."""
        me = self.me
        steers = list(self._inputs.pending_steers()) if self._wants_chunks else []
        if not steers and me._trajectory is None:
            return
        route = me._seen.route
        time = self._link.now()
        for steer in steers:
            route = predict_steer(route, *steer, me._seen["speed"], self.map)
        if route is not me._drawn().route:
            me._drawn().add(route, time, time, has_teleported=has_teleported)

    def _schedule_upkeep(self) -> None:
        if self._upkeep is None and (self._loads_chunks or self._inputs.needs_upkeep):
            self._upkeep = asyncio.get_running_loop().call_later(UPKEEP_S, self._on_upkeep)

    def _on_upkeep(self) -> None:
        self._upkeep = None
        self._update()

    def _notify(self, event_type: str, values: Iterable[object]) -> None:
        """Listeners run after the whole frame has been applied, and their exceptions go to the event loop."""
        if listeners := self._listeners.get(event_type):
            call_soon = asyncio.get_running_loop().call_soon
            for value in values:
                for listener in listeners:
                    call_soon(listener, value)
