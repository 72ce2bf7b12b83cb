"""Decides which viewers see which parts of a room's shared fields.

A delta is split into parts: the one that everyone sees, those that need a role, and those for a single
member. Each message is then built and packed once for all viewers that see the same parts, and only viewers
with special visibility are handled individually.

A delta has up to three keys: "set" maps fields to values, "gone" lists removed paths, and "splice" lists
edits that each begin with a path. A path begins with a field's name.

A field with `owner` is a dict by member key, of which each member sees only their own entry. A field with
`at` is *spatial*: a viewer with a *view* (an area of interest) sees only the entries in that view.
`Room.unlimited` holds the viewers without a view.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence, Set
from typing import Any

from connserver.plugin.rooms import Shared
from connserver.protocol.model import Message
from partition.features.rooms.room import Room, Viewer
from partition.objects.schema.kinds import Field

Part = tuple[str, Hashable]
"""(field, key). The key identifies the part's recipients; "" means everyone who may see the field.

Any other string is the key of the member who owns the entry. A tuple marks a delta that `SpatialField` has
filtered for a view.
"""

Parts = dict[Part, Message]

COMMON: Part = ("", "")
"""The part with all fields that every viewer sees."""

NO_PARTS: Mapping[int, Sequence[Part]] = {}

Connections = Mapping[int, list[int]]
"""Gateway → connections."""


class Audience:
    """The visibility rules of a set of fields."""

    def __init__(self, fields: Iterable[Field], apart: Iterable[str] = ()) -> None:
        """`apart` names the fields to keep out of the common part."""
        self._restricted: dict[str, Shared] = {
            field.name: field.shared
            for field in fields
            if field.shared is not None and (field.shared.roles or field.shared.owner or field.name in apart)
        }
        """The fields that are not in the common part, by name."""

    @property
    def is_open(self) -> bool:
        """Whether all viewers see all fields."""
        return not self._restricted

    def split(self, change: Message) -> Parts:
        """Split a delta into parts."""
        if not self._restricted:
            return {COMMON: change} if change else {}
        parts: dict[Part, dict[str, Any]] = {}
        delta: Any = change
        for path in delta.get("gone", ()):
            parts.setdefault(self._part_at(path), {}).setdefault("gone", []).append(path)
        for name, value in delta.get("set", {}).items():
            field = self._restricted.get(name)
            if field is None or not field.owner:
                parts.setdefault(self._part_at([name]), {}).setdefault("set", {})[name] = value
                continue
            for key, entry in value.items():
                parts.setdefault((name, key), {})["set"] = {name: {key: entry}}
        for splice in delta.get("splice", ()):
            parts.setdefault(self._part_at(splice[0]), {}).setdefault("splice", []).append(splice)
        return parts

    def _part_at(self, path: Sequence[str]) -> Part:
        """Return the part that a change at this path belongs to."""
        field = self._restricted.get(path[0])
        if field is None:
            return COMMON
        owner_key = path[1] if field.owner else ""
        return path[0], owner_key

    def deliveries(
        self,
        room: Room,
        parts: Parts,
        own: Mapping[int, Sequence[Part]] = NO_PARTS,
        left_out: Set[int] = frozenset(),
    ) -> Iterator[tuple[Connections, Message]]:
        """Yield (connections, message), with one message for all viewers that see the same parts.

        `own` holds the filtered parts of spatial fields, by session. Any other viewer gets the entire field
        if it has no view, and nothing otherwise. The sessions in `left_out` get nothing.
        """
        if not (self._restricted or left_out):
            if parts:
                yield room.connections(), parts[COMMON]
            return

        # Sort the parts by who gets them.
        for_session: dict[int, list[Part]] = {session: [] for session in own}
        for_everyone = [COMMON] if COMMON in parts else []
        for_unlimited: list[Part] = []
        for part in parts:
            name, key = part
            field = self._restricted.get(name)
            if field is None:
                continue  # the common part
            if type(key) is not str:
                continue  # filtered for a view, so `own` says who gets it
            is_spatial = field.at is not None
            if is_spatial and not field.roles:
                for_unlimited.append(part)
                continue
            for viewer in self._viewers(room, field, key):
                if not _may_see(field, viewer):
                    continue
                if is_spatial and viewer.session in own:
                    continue  # this viewer gets filtered parts instead of the entire field
                for_session.setdefault(viewer.session, []).append(part)

        # Broadcast to the sessions without parts of their own. No session gets more than one message.
        excluded = {*for_session, *left_out}
        if for_unlimited and room.unlimited:
            unlimited = [session for session in room.unlimited if session not in excluded]
            visible = [*for_everyone, *for_unlimited]
            yield room.connections_of(unlimited), _joined([parts[part] for part in visible])
            excluded.update(unlimited)
        if for_everyone:
            yield room.connections_except(excluded), parts[COMMON]

        # The remaining sessions share a message if they see the same parts.
        sessions_by_parts: dict[tuple[Part, ...], list[int]] = {}
        for session, private_parts in for_session.items():
            if session in left_out:
                continue
            unfiltered_parts = for_unlimited if session in room.unlimited else ()
            spatial_parts = own.get(session, unfiltered_parts)
            sessions_by_parts.setdefault((*for_everyone, *private_parts, *spatial_parts), []).append(session)
        for combination, sessions in sessions_by_parts.items():
            if len(combination) == 1:
                yield room.connections_of(sessions), parts[combination[0]]
            elif combination:
                yield room.connections_of(sessions), _joined([parts[part] for part in combination])

    @staticmethod
    def _viewers(room: Room, field: Shared, key: str) -> Iterable[Viewer]:
        """The viewers that may get this part of a field, if they have a role for it."""
        if field.owner:
            return room.viewers_of(key)
        return room.viewers.values() if field.at is None else room.unlimited.values()

    def may_see(self, field: str, viewer: Viewer) -> bool:
        """Whether a viewer has a role for a field."""
        return field not in self._restricted or _may_see(self._restricted[field], viewer)

    def is_common(self, field: str) -> bool:
        """Whether all viewers see all of a field."""
        return field not in self._restricted

    def visible_state(self, state: Message, viewer: Viewer, key: str) -> Message:
        """Filter a state for a viewer. `key` is the key of its user."""
        if not self._restricted:
            return state
        seen: Message = {}
        for name, value in state.items():
            field = self._restricted.get(name)
            if field is None:
                seen[name] = value
            elif _may_see(field, viewer):
                if field.owner and isinstance(value, dict):
                    value = {key: value[key]} if key in value else {}
                seen[name] = value
        return seen


def _may_see(field: Shared, viewer: Viewer) -> bool:
    return not field.roles or not field.roles.isdisjoint(viewer.roles)


def _joined(changes: Sequence[Message]) -> Message:
    """Merge deltas that concern different fields."""
    if len(changes) == 1:
        return changes[0]
    joined: dict[str, Any] = {}
    for change in changes:
        for name, value in change.items():
            if type(value) is dict:  # "set"
                joined[name] = {**joined.get(name, {}), **value}
            elif type(value) is list:  # "gone" and "splice"
                joined[name] = [*joined.get(name, ()), *value]
    return joined
