"""A client's copy of a world, built from the frames of whichever zone serves it. No I/O.

"Worlds" in docs/protocol.md specifies the frames.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from connserver.protocol.model import Message
from connserver.protocol.routes import PRECISION, Route


@dataclass(slots=True, eq=False)
class SeenEntity:
    """An entity as a client sees it. `entity["hp"]` is short for `entity.fields["hp"]`."""

    id: str
    kind: str
    route: Route
    fields: dict[str, Any]

    def __getitem__(self, name: str) -> Any:
        return self.fields[name]


@dataclass(frozen=True, slots=True)
class WorldEvent:
    """An event that the entity with the ID `entity` has emitted at (`x`, `y`)."""

    name: str
    entity: str
    x: float
    y: float
    fields: dict[str, Any]


@dataclass(slots=True)
class WorldChanges:
    """What one frame has changed."""

    is_whole: bool
    entered: list[SeenEntity] = field(default_factory=list)
    changed: list[SeenEntity] = field(default_factory=list)
    left: list[SeenEntity] = field(default_factory=list)
    events: list[WorldEvent] = field(default_factory=list)


class WorldState:
    """The entities in view by ID, including the player's `avatar`, whose `fields` also have the private ones.

    `zone` is where inputs go, `ack` is the last input that it has run, and `description` is the `world` of
    the last whole frame.
    """

    def __init__(self) -> None:
        self.entities: dict[str, SeenEntity] = {}
        self.avatar = ""
        self.zone = ""
        self.ack = 0
        self.description: dict[str, Any] = {}
        self._epoch = -1

    def restart(self) -> None:
        """Accept a whole frame of any epoch. Call it for a new connection and for a new join."""
        self.zone, self._epoch = "", -1

    def apply(self, message: Message) -> WorldChanges | None:
        """Apply a frame. Returns None if it is from a zone that the avatar has left."""
        frame: dict[str, Any] = message
        changes = WorldChanges(is_whole=bool(frame.get("all")))
        if (frame["epoch"] < self._epoch) if changes.is_whole else (frame["room"] != self.zone):
            return None
        values = frame.get("set", {})
        rows: dict[str, list[Any]] = dict(values.get("near", {}))
        gone = [key for _, key in frame.get("gone", ())]
        if changes.is_whole:
            self.zone, self._epoch, self.ack = frame["room"], frame["epoch"], 0
            self.avatar, self.description = frame["avatar"], frame["world"]
            gone = [key for key in self.entities if key not in rows]
        rows.pop(self.avatar, None)
        if "self" in values:
            rows[self.avatar] = values["self"]
        self.ack = frame.get("ack", self.ack)
        changes.left = [self.entities.pop(key) for key in gone if key in self.entities and key != self.avatar]
        for key, row in rows.items():
            self._set_row(key, row, changes)
        if "own" in values:
            avatar = self.entities[self.avatar]
            avatar.fields.update(zip(self.description["own"], values["own"], strict=True))
            if self.avatar not in rows:
                changes.changed.append(avatar)
        changes.events = [
            WorldEvent(name, key, x / PRECISION, y / PRECISION, fields)
            for name, key, x, y, fields in frame.get("events", ())
        ]
        return changes

    def _set_row(self, key: str, row: list[Any], changes: WorldChanges) -> None:
        kind, route = self.description["kinds"][row[0]], Route(row[1], b"")
        fields = dict(zip(kind["fields"], row[2:], strict=True))
        entity = self.entities.get(key)
        if entity is None:
            entity = self.entities[key] = SeenEntity(key, kind["name"], route, fields)
            changes.entered.append(entity)
        else:
            entity.route = route
            entity.fields.update(fields)
            changes.changed.append(entity)
