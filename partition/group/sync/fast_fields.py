"""The fast fields of a room: sent up to `send_hz` times a second, without a commit.

Invariant: a member's client has the entries of `values` that it may see. If the field has places
(`shared(…, at=…)`) and the member a view, these are the ones inside it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec.msgpack import Decoder

from connserver.protocol.model import Message, Value
from connserver.protocol.objects import Object
from connserver.protocol.records import pack_record
from connserver.protocol.shared_changes import difference
from partition.group.rooms.room import NOT_CONNECTED, Room, Viewer
from partition.group.sync.spatial_field import SpatialField
from partition.group.sync.visibility import Audience, Connections, Part
from partition.objects.kinds import Kind
from partition.objects.store import Entries

Changes = list[tuple[Connections, Message]]
"""Differences in the order in which they are sent, each with the connections that get it."""

_unpack = Decoder().decode


def present(kind: Kind, live: Object, entries: Entries | None = None) -> tuple[Message, int]:
    """A copy of the object's fast fields, or only these entries, with references as text; its packed size.

    A field of which at least half has changed is copied whole, which is faster, and `entries` then says so.
    """
    attributes = live.__dict__
    if entries is None:
        entries = {field.name: None for field in kind.fast}
    values = {}
    for name, keys in entries.items():
        value = attributes[name]
        if keys is None or 2 * len(keys) >= len(value):
            entries[name], values[name] = None, value
        else:
            # a watched map must not note that its entries are read
            values[name] = {key: dict.__getitem__(value, key) for key in _existing(keys, value)}
    packed = pack_record(values)
    return _unpack(packed), len(packed)


def _existing(keys: set[Any], value: Any) -> list[str]:
    """Those of the keys that a map has, sorted, with references as text."""
    return sorted(map(str, dict.keys(value) & keys))


class FastFields:
    """What the clients in one room have of its fast fields.

    `of`: the object. `max_bytes`: its fast fields are no larger.
    """

    def __init__(self, kind: Kind, of: Object, values: Message, size: int) -> None:
        self.kind = kind
        self.of = of
        self.values = values
        self.max_bytes = size
        self._audience = Audience(kind.fast)
        self._audiences: dict[tuple[str, ...], Audience] = {}
        """Cached audiences, keyed by the names of the fields that views currently filter."""
        self._is_open = self._audience.is_open
        self._newcomers: dict[int, Message] = {}
        """What members have that joined since the last tick, by session."""
        self._spatial_fields = {
            each.name: SpatialField(each.name, each.shared.at)
            for each in kind.fast
            if each.shared is not None and each.shared.at is not None
        }

    def publish(self, values: Message, entries: Entries, room: Room) -> Changes:
        """The differences to these present `entries`, with the connections that get them."""
        if self._spatial_fields and room.has_views:
            self._start_filtering(room)
        former: Message = {}
        for name, keys in entries.items():
            published: Any = self.values[name]
            if keys is None:
                former[name], self.values[name] = published, values[name]
            else:
                former[name] = {key: published.pop(key) for key in _existing(keys, published)}
                published.update(values[name])
        change = difference(former, values, splice=False)
        if self._is_open and not (
            self._spatial_fields and any(field.used for field in self._spatial_fields.values())
        ):
            changes: Changes = [(room.connections(), change)] if change else []
        else:
            changes = list(self._changes(room, change))
        if self._newcomers:
            changes += self._catch_up(room)
        return changes

    def _catch_up(self, room: Room) -> Iterator[tuple[Connections, Message]]:
        """What has changed for newcomers since they got the whole state."""
        newcomers, self._newcomers = self._newcomers, {}
        for session, seen in newcomers.items():
            viewer = room.viewers.get(session)
            if viewer is not None and viewer.binding != NOT_CONNECTED:
                change = difference(seen, self._seen_by(room, viewer, self.values), splice=False)
                if change:
                    yield {viewer.binding[0]: [viewer.binding[1]]}, change

    def _changes(self, room: Room, change: Message) -> Iterator[tuple[Connections, Message]]:
        used = tuple([name for name, spatial in self._spatial_fields.items() if spatial.used])
        audience = self._audiences.get(used)
        if audience is None:
            audience = self._audiences[used] = Audience(self.kind.fast, apart=used)
        parts = audience.split(change)
        own: dict[int, list[Part]] = {}
        for name in used:
            self._spatial_fields[name].add_parts(self.values[name], parts, own)
        return audience.deliveries(room, parts, own) if parts else iter(())

    def _start_filtering(self, room: Room) -> None:
        """A viewer has a view."""
        for name, spatial in self._spatial_fields.items():
            if not spatial.used:
                viewers = (each for each in room.viewers.values() if self._audience.may_see(name, each))
                spatial.begin(self.values[name], viewers)

    def look(self, viewer: Viewer) -> None:
        """A session is new in the room, or may have another view or other roles."""
        for spatial in self._spatial_fields.values():
            if spatial.used and self._audience.may_see(spatial.field, viewer):
                spatial.look(viewer)
            else:
                spatial.leave(viewer.session)

    def leave(self, session: int) -> None:
        """A session has left the room."""
        for spatial in self._spatial_fields.values():
            spatial.leave(session)

    def everything(self, room: Room) -> Iterator[tuple[Connections, Message]]:
        """Messages that replace whatever the clients have."""
        gone: list[Value] = [[name] for name in self.values]
        if self._audience.is_open and not (self._spatial_fields and room.has_views):
            yield room.connections(), {"gone": gone, "set": self.values}
            return
        for viewer in room.viewers.values():
            if viewer.binding != NOT_CONNECTED:
                gateway, connection = viewer.binding
                yield {gateway: [connection]}, {"gone": gone, "set": self._seen_by(room, viewer, self.values)}

    def initial_state(self, room: Room, viewer: Viewer, changed: Message | None) -> Message:
        """All that a viewer sees, because it has joined or resumed.

        `changed`: the present values if they are others than those of the last tick. They may already have an
        entry for the member, and with the next tick it gets what has changed since.
        """
        if changed is None:
            return self._seen_by(room, viewer, self.values)
        seen = self._newcomers[viewer.session] = self._seen_by(room, viewer, changed)
        return seen

    def _seen_by(self, room: Room, viewer: Viewer, values: Message) -> Message:
        seen = self._audience.visible_state(values, viewer, room.key(viewer.user, viewer.name))
        if viewer.view is None:
            return seen
        self._start_filtering(room)
        for name, spatial in self._spatial_fields.items():
            if name in seen:
                present = None if values is self.values else values[name]
                seen = {**seen, name: spatial.inside(viewer.session, viewer.view, self.values[name], present)}
        return seen
