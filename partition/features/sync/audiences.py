"""Finds the viewers in an audience, and splits a change of a `seen_by` field by them; see `objects.teams`."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from typing import Any, Final

from connserver.plugin.rooms import Shared
from partition.features.rooms.room import Room, Viewer
from partition.objects.schema.kinds import Kind
from partition.objects.teams import ALL, SPECTATORS, Teams, names_in

Sessions = frozenset[int]

NOBODY: Final[Sessions] = frozenset()


def teams_in(kind: Kind, stored: Any) -> Teams:
    """Return the teams in the stored shared fields of a room."""
    return Teams(stored.get(name, {}) for name in kind.teams)


def own_name(viewer: Viewer, key: str) -> str:
    """`key` is the key of the viewer's user. A spectator does not have it, even if it was or is a member."""
    return SPECTATORS if viewer.watches else key


def sessions_named(room: Room, teams: Teams, name: str) -> Iterable[int]:
    """Return the sessions that have a name."""
    if name == ALL:
        return room.viewers
    if name not in teams.members:
        return room.viewers_of(name)
    if name not in teams.sessions:
        teams.sessions[name] = NOBODY.union(*map(room.viewers_of, teams.with_members([name])))
    return teams.sessions[name]


def audience_of(field: Shared, key: str, entry: Any) -> Iterable[str]:
    """Return the names that see an entry of a field with `seen_by`."""
    names = names_in(entry.get(field.seen_by))
    return (key, *names) if field.owner else names


def without(hidden: str, entry: Any) -> Any:
    """Return an entry, or a change of one, without the property that holds its audience."""
    if hidden in entry:
        entry = entry.copy()
        del entry[hidden]
    return entry


def edits_in(change: Any) -> Iterator[tuple[str, list[str], Any]]:
    """Yield the key in the delta, the path and the item of everything in "gone" and "splice"."""
    for path in change.get("gone", ()):
        yield "gone", path, path
    for splice in change.get("splice", ()):
        yield "splice", splice[0], splice


class EntrySplit:
    """Splits one delta of the `seen_by` field `name`.

    Viewers that keep an entry get its changes, those that gain it get all of it, and those that lose it get
    its removal. Nobody notices a change of the audience that leaves them in it, or out of it.
    """

    def __init__(self, room: Room, teams: Teams, name: str, field: Shared) -> None:
        self._room = room
        self._teams = teams
        self._name = name
        self._field = field
        self._sessions: dict[tuple[str, ...], Sessions] = {}
        """A cache, by audience."""
        self._deltas: dict[Sessions, dict[str, Any]] = {}

    def split(self, delta: Any, before: Any, after: Any) -> dict[Sessions, dict[str, Any]]:
        """Return deltas by their recipients. `before` and `after` have at least the entries that differ."""
        hidden = self._field.seen_by
        changed = delta["set"][self._name] if "set" in delta else {}
        edits: dict[str, list[tuple[str, Any]]] = {}
        for verb, path, edit in edits_in(delta):
            of_entry = edits.setdefault(path[1], [])
            if path[2:3] != [hidden]:
                of_entry.append((verb, edit))

        # Most changes leave the audience as it is, and many entries have the same one.
        by_audience: dict[Hashable, dict[str, Any]] = {}
        for key, change in changed.items():
            if hidden in change or key in edits or self._field.owner:
                edits.setdefault(key, [])
                continue
            audience = after[key].get(hidden)
            if type(audience) is list:
                audience = tuple(audience)
            if (changes := by_audience.get(audience)) is None:
                changes = by_audience[audience] = {}
            changes[key] = change
        for changes in by_audience.values():
            self._values(self._sessions_of(next(iter(changes)), after)).update(changes)

        for key, of_entry in edits.items():
            self._split_entry(key, changed.get(key), of_entry, before, after)
        self._deltas.pop(NOBODY, None)
        return self._deltas

    def _split_entry(
        self, key: str, change: Any, edits: list[tuple[str, Any]], before: Any, after: Any
    ) -> None:
        hidden = self._field.seen_by
        former = self._sessions_of(key, before)
        current = self._sessions_of(key, after)
        kept = current
        if former is not current:
            kept = former & current
            self._add(former - current, "gone", [self._name, key])
            if gained := current - former:
                self._values(gained)[key] = without(hidden, after[key])
        for verb, edit in edits:
            self._add(kept, verb, edit)
        # An entry that has moved in its map is removed and set again, even if nothing else is in it.
        if change is not None and ((shown := without(hidden, change)) or edits):
            self._values(kept)[key] = shown

    def _sessions_of(self, key: str, entries: Any) -> Sessions:
        if key not in entries:
            return NOBODY
        return self._sessions_in(tuple(audience_of(self._field, key, entries[key])))

    def _sessions_in(self, audience: tuple[str, ...]) -> Sessions:
        sessions = self._sessions.get(audience)
        if sessions is None:
            if len(audience) == 1:
                sessions = frozenset(sessions_named(self._room, self._teams, audience[0]))
            else:
                sessions = NOBODY.union(*(self._sessions_in((name,)) for name in audience))
            self._sessions[audience] = sessions
        return sessions

    def _values(self, sessions: Sessions) -> Any:
        return self._deltas.setdefault(sessions, {}).setdefault("set", {}).setdefault(self._name, {})

    def _add(self, sessions: Sessions, verb: str, edit: Any) -> None:
        self._deltas.setdefault(sessions, {}).setdefault(verb, []).append(edit)
