"""Decides which viewers see which parts of a room's shared fields.

A delta is split into parts: the one that everyone sees, those that need a role, and those for an
audience. Each message is then built and packed once for all viewers that see the same parts, and only viewers
with special visibility are handled individually.

A delta has up to three keys: "set" maps fields to values, "gone" lists removed paths, and "splice" lists
edits that each begin with a path. A path begins with a field's name.

Each entry of a field with `owner` or `seen_by` has an audience (see `audiences`): its key, or a property that
is never sent. A field with `roles` is hidden from other viewers, whatever its entries say. A field with `at`
is *spatial*: a viewer with a *view* (an area of interest) sees only the entries in that view.
`Room.unlimited` holds the viewers without a view.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Container, Hashable, Iterable, Iterator, Mapping, Sequence, Set
from typing import Any

from connserver.plugin.rooms import Shared
from connserver.protocol.model import Message
from partition.features.rooms.room import Room, Viewer
from partition.features.sync.audiences import EntrySplit, audience_of, edits_in, sessions_named, without
from partition.objects.schema.kinds import Field
from partition.objects.teams import Teams

Part = tuple[str, Hashable]
"""(field, key). The key identifies the part's recipients; "" means everyone who may see the field.

Any other string is the name that owns the entry, and a frozenset holds sessions. A tuple marks a delta that
`SpatialField` has filtered for a view.
"""

Parts = dict[Part, Message]

COMMON: Part = ("", "")
"""The part with all fields that every viewer sees."""

NO_PARTS: Mapping[int, Sequence[Part]] = {}

Connections = Mapping[int, list[int]]
"""Gateway → connections."""


class Visibility:
    """The visibility rules of a set of fields."""

    def __init__(self, fields: Iterable[Field], apart: Iterable[str] = ()) -> None:
        """`apart` names the fields to keep out of the common part."""
        self._restricted: dict[str, Shared] = {
            field.name: shared
            for field in fields
            if (shared := field.shared) and (shared.roles or shared.is_by_entry or field.name in apart)
        }
        """The fields that are not in the common part, by name."""

    @property
    def is_open(self) -> bool:
        """Whether all viewers see all fields."""
        return not self._restricted

    def split(self, room: Room, teams: Teams, change: Any, states: Callable[[], tuple[Any, Any]]) -> Parts:
        """Split a delta into parts. `states` returns at least its entries, before and after it."""
        if not self._restricted:
            return {COMMON: change} if change else {}
        parts: dict[Part, dict[str, Any]] = {}
        for verb, path, edit in edits_in(change):
            parts.setdefault(self._part_at(path), {}).setdefault(verb, []).append(edit)
        for name, value in change.get("set", {}).items():
            field = self._restricted.get(name)
            if field is None or not field.owner or field.seen_by:
                parts.setdefault(self._part_at([name]), {}).setdefault("set", {})[name] = value
                continue
            for key, entry in value.items():
                parts.setdefault((name, key), {})["set"] = {name: {key: entry}}
        for name, field in self._restricted.items():
            if field.seen_by and (delta := parts.pop((name, ""), None)):
                before, after = states()
                deltas = EntrySplit(room, teams, name, field).split(delta, before.get(name, {}), after[name])
                parts |= {(name, sessions): part for sessions, part in deltas.items()}
        return parts

    def _part_at(self, path: Sequence[str]) -> Part:
        """Return the part that a change at this path belongs to, before `EntrySplit` divides it further."""
        field = self._restricted.get(path[0])
        if field is None:
            return COMMON
        owner = path[1] if field.owner and not field.seen_by else ""
        return path[0], owner

    def deliveries(
        self,
        room: Room,
        teams: Teams,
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
        for_session: defaultdict[int, list[Part]] = defaultdict(list, {session: [] for session in own})
        for_everyone = [COMMON] if COMMON in parts else []
        for_unlimited: list[Part] = []
        for part in parts:
            name, key = part
            field = self._restricted.get(name)
            if field is None:
                continue  # the common part
            if type(key) is tuple:
                continue  # filtered for a view, so `own` says who gets it
            if field.at is not None and not field.roles:
                for_unlimited.append(part)
                continue
            for session in _recipients(room, teams, field, key, own):
                for_session[session].append(part)

        # Broadcast to the sessions without parts of their own. No session gets more than one message.
        excluded = {*for_session, *left_out}
        if for_unlimited and room.unlimited:
            unlimited = [session for session in room.unlimited if session not in excluded]
            visible = [*for_everyone, *for_unlimited]
            yield room.connections_of(unlimited), _joined([parts[part] for part in visible])
            excluded.update(unlimited)
        if for_everyone and not excluded.issuperset(room.viewers):
            yield room.connections_except(excluded), parts[COMMON]

        # The remaining sessions share a message if they see the same parts.
        sessions_by_parts: defaultdict[tuple[Part, ...], list[int]] = defaultdict(list)
        for session, private_parts in for_session.items():
            if own or for_unlimited:
                private_parts += own.get(session, for_unlimited if session in room.unlimited else ())
            if session not in left_out:
                sessions_by_parts[*for_everyone, *private_parts].append(session)
        for combination, sessions in sessions_by_parts.items():
            if len(combination) == 1:
                yield room.connections_of(sessions), parts[combination[0]]
            elif combination:
                yield room.connections_of(sessions), _joined([parts[part] for part in combination])

    def may_see(self, field: str, viewer: Viewer) -> bool:
        """Whether a viewer has a role for a field."""
        return field not in self._restricted or _may_see(self._restricted[field], viewer)

    def is_common(self, field: str) -> bool:
        """Whether all viewers see all of a field."""
        return field not in self._restricted

    def visible_state(self, state: Message, viewer: Viewer, names: Set[str]) -> Message:
        """Filter a state for a viewer that has these names."""
        if not self._restricted:
            return state
        seen: Message = {}
        for name, value in state.items():
            field = self._restricted.get(name)
            if field is None:
                seen[name] = value
            elif _may_see(field, viewer):
                seen[name] = _visible_entries(field, value, names) if field.is_by_entry else value
        return seen


def _recipients(room: Room, teams: Teams, field: Shared, key: Any, own: Container[int]) -> Iterable[int]:
    """Return the sessions that get a part of a field. Those in `own` get filtered parts of a spatial one."""
    sessions: Iterable[int]
    if field.seen_by:
        sessions = key
    elif field.owner:
        sessions = sessions_named(room, teams, key)
    elif field.at is None:
        sessions = room.viewers
    else:
        sessions = (session for session in room.unlimited if session not in own)
    if not field.roles:
        return sessions
    return [session for session in sessions if not field.roles.isdisjoint(room.viewers[session].roles)]


def _visible_entries(field: Shared, entries: Any, names: Set[str]) -> Message:
    if not field.seen_by:
        return {key: entries[key] for key in sorted(names) if key in entries}
    return {
        key: without(field.seen_by, entry)
        for key, entry in entries.items()
        if not names.isdisjoint(audience_of(field, key, entry))
    }


def _may_see(field: Shared, viewer: Viewer) -> bool:
    return not field.roles or not field.roles.isdisjoint(viewer.roles)


def _joined(changes: Sequence[Any]) -> Any:
    """Merge deltas that concern different fields, or different entries of a field."""
    if len(changes) == 1:
        return changes[0]
    joined: dict[str, Any] = {}
    for change in changes:
        for verb, items in change.items():
            if verb not in joined:
                joined[verb] = items.copy()
            elif verb != "set":
                joined[verb] += items
            else:
                fields = joined[verb]
                for name, value in items.items():
                    fields[name] = fields[name] | value if name in fields else value
    return joined
