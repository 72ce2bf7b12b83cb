"""A client's copy of a world, built from the frames of whichever zone serves it. No I/O.

"Worlds" in docs/reference/protocol.md specifies the frames.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from connserver.protocol.model import Message
from connserver.protocol.routes import PRECISION, Route, new_route
from connserver.protocol.world_tiles import Chunk, ChunkKey, apply_patch, is_in_window


class SeenEntity:
    """An entity as a client sees it. `entity["hp"]` is short for `entity.fields["hp"]`.

    Its row is decoded only when it is read, because a bot ignores most of what it sees.
    """

    __slots__ = ("_fields", "_names", "_own", "_route", "_row", "id", "kind")

    def __init__(self, key: str, kind: dict[str, Any], row: list[Any]) -> None:
        self.id = key
        self.kind: str = kind["name"]
        self._names: list[str] = kind["fields"]
        self._row = row  # [the kind's index, the route, then a value for each of `_names`]
        self._own: dict[str, Any] = {}  # the private fields, which only the avatar has
        self._route: Route | None = None
        self._fields: dict[str, Any] | None = None

    @property
    def route(self) -> Route:
        """The same object for as long as the route does not change."""
        if self._route is None:
            self._route = new_route(self._row[1])
        return self._route

    @property
    def fields(self) -> dict[str, Any]:
        """The public fields, and the avatar's private ones."""
        if self._fields is None:
            self._fields = dict(zip(self._names, self._row[2:], strict=True), **self._own)
        return self._fields

    def set_row(self, kind: dict[str, Any], row: list[Any]) -> bool:
        """Take a row of this kind, which a reload can rename, and return whether it differs."""
        names = kind["fields"]
        if row == self._row and names == self._names and kind["name"] == self.kind:
            return False
        if self._route is not None and row[1] != self._row[1]:
            self._route = None
        self.kind, self._names, self._row, self._fields = kind["name"], names, row, None
        return True

    def set_own(self, own: dict[str, Any]) -> bool:
        """Take the private fields, and return whether they differ."""
        has_changed = own != self._own
        self._own, self._fields = own, None
        return has_changed

    def __getitem__(self, name: str) -> Any:
        return self.fields[name]


@dataclass(frozen=True, slots=True)
class WorldEvent:
    """An event that the entity with the ID `entity` has emitted at (`x`, `y`).

    Example:

        realm = await me.world("realm")
        events: list[WorldEvent] = []
        realm.on("event", events.append)
        print([event.fields["text"] for event in events if event.name == "said"])
    """

    name: str
    entity: str
    x: float
    y: float
    fields: dict[str, Any]


@dataclass(frozen=True, slots=True)
class TrackedEntity:
    """Where an entity is that the avatar tracks, from `World.tracked`.

    Example:

        realm = await me.world("realm")
        print([(friend.x, friend.y) for friend in realm.tracked.values() if friend.map == realm.map.name])
    """

    map: str
    instance: str
    x: float
    y: float


@dataclass(slots=True)
class WorldChanges:
    """What one frame has changed."""

    is_full: bool
    entered: list[SeenEntity] = field(default_factory=list)
    changed: list[SeenEntity] = field(default_factory=list)
    left: list[SeenEntity] = field(default_factory=list)
    events: list[WorldEvent] = field(default_factory=list)
    lost: range = range(0)
    """The numbers of acknowledged inputs that may never have arrived."""
    squares: Sequence[tuple[int, int, int]] = ()
    """The `(x, y, size)` of the tiles that were set."""
    has_new_state: bool = False
    has_new_tracked: bool = False


class WorldState:
    """The entities in view by ID, including the player's `avatar`, whose `fields` also have the private ones.

    `zone` is where inputs go, `ack` is the last input that it has run, and `description` is the `world` of
    the last full snapshot. `chunks` has the tiles of an editable map.
    """

    def __init__(self) -> None:
        self.entities: dict[str, SeenEntity] = {}
        self.avatar = ""
        self.zone = ""
        self.ack = 0
        self.description: dict[str, Any] = {}
        self.chunks: dict[ChunkKey, Chunk] = {}
        self.state: dict[str, Any] = {}
        self.tracked: dict[str, TrackedEntity] = {}
        self._epoch = -1  # that of the last full snapshot; -1 accepts any

    def restart(self) -> None:
        """Accept a full snapshot of any epoch. Call it for a new connection and for a new join."""
        self.zone, self._epoch = "", -1

    def apply(self, message: Message) -> WorldChanges | None:
        """Apply a frame. Returns None if it is from a zone that the avatar has left."""
        frame: dict[str, Any] = message
        changes = WorldChanges(is_full=bool(frame.get("all")))
        if changes.is_full and frame["epoch"] < self._epoch:
            return None
        if not changes.is_full and frame["room"] != self.zone:
            return None
        values = frame.get("set", {})
        rows: dict[str, list[Any]] = dict(values.get("near", {}))
        gone = [key for _, key in frame.get("gone", ())]
        if changes.is_full:
            self.zone, self._epoch, self.ack = frame["room"], frame["epoch"], 0
            old_map = self.description.get("map", {})
            new_map = frame["world"]["map"]
            if any(
                old_map.get(name) != new_map.get(name) for name in ("name", "instance", "layers", "editable")
            ):
                self.chunks = {}
            self.avatar, self.description = frame["avatar"], frame["world"]
            gone = [key for key in self.entities if key not in rows]
        rows.pop(self.avatar, None)
        if "self" in values:
            rows[self.avatar] = values["self"]
        self.ack = frame.get("ack", self.ack)
        if "lost" in frame:
            changes.lost = range(frame["lost"][0], frame["lost"][1] + 1)
        changes.left = [self.entities.pop(key) for key in gone if key in self.entities and key != self.avatar]
        kinds = self.description["kinds"]
        for key, row in rows.items():
            if (entity := self.entities.get(key)) is None:
                entity = self.entities[key] = SeenEntity(key, kinds[row[0]], row)
                changes.entered.append(entity)
            elif entity.set_row(kinds[row[0]], row):
                changes.changed.append(entity)
        if "own" in values:
            avatar = self.entities[self.avatar]
            has_changed = avatar.set_own(dict(zip(self.description["own"], values["own"], strict=True)))
            if has_changed and avatar not in changes.changed and avatar not in changes.entered:
                changes.changed.append(avatar)
        changes.events = [
            WorldEvent(name, key, x / PRECISION, y / PRECISION, fields)
            for name, key, x, y, fields in frame.get("events", ())
        ]
        if "window" in frame:
            for chunk in [chunk for chunk in self.chunks if not is_in_window(frame["window"], *chunk[1:])]:
                del self.chunks[chunk]
        if "tiles" in frame:
            changes.squares = [
                tuple(patch[:3]) for patch in frame["tiles"] if apply_patch(self.chunks, patch)
            ]
        if changes.is_full or "state" in frame:
            state = frame.get("state", {})
            changes.has_new_state, self.state = state != self.state, state
        if changes.is_full or "tracked" in frame:
            tracked = {
                key: TrackedEntity(map_name, instance, x / PRECISION, y / PRECISION)
                for key, (map_name, instance, x, y) in frame.get("tracked", {}).items()
            }
            changes.has_new_tracked, self.tracked = tracked != self.tracked, tracked
        return changes
