"""Tells a developer of audiences that name no team or member. Such a mistake is otherwise silent."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from connserver.protocol.annotations import Choice, walk
from partition.features.rooms.room import Room
from partition.objects.schema.kinds import Kind
from partition.objects.teams import ALL, SPECTATORS, Teams, names_in


class UnknownNames:
    """Checks each name once for each kind of room, because an entry can outlast its member or team."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._checked: dict[str, set[str]] = {}

    def reset(self) -> None:
        """Check all names again, because the plugins have changed."""
        self._checked.clear()

    def check_entries(self, room: Room, kind: Kind, teams: Teams, state: Any) -> None:
        """Check the entries in `state`, which has some of the room's shared fields."""
        for name, entries in state.items():
            field = kind.fields[name].shared
            assert field is not None
            what = f"an entry of `{name}`"
            if field.owner or field.teams:
                # Such a key can also be that of a player who has yet to join, or of an army without one.
                for key in self._unchecked(room, kind, teams, entries):
                    if key.startswith("#") or _correction(room, teams, key):
                        self._report(room, kind, teams, key, what)
            if field.seen_by:
                names = (each for entry in entries.values() for each in names_in(entry.get(field.seen_by)))
                self.check(room, kind, teams, names, what)

    def check(self, room: Room, kind: Kind, teams: Teams, audience: Iterable[str], what: str) -> None:
        """Check the audience of `what`."""
        unknown = self._unchecked(room, kind, teams, audience)
        for name in sorted(unknown - teams.by_own_name.keys())[:1]:
            self._report(room, kind, teams, name, what)

    def _unchecked(self, room: Room, kind: Kind, teams: Teams, names: Iterable[str]) -> set[str]:
        """Return the names that belong to no team or viewer, unless they were checked before."""
        if kind.name not in self._checked:
            self._checked[kind.name] = {ALL, SPECTATORS, *_declared_teams(kind)}
        checked = self._checked[kind.name]
        checked.update(teams.members)
        unchecked = set(names) - checked
        checked |= unchecked
        return {name for name in unchecked if not room.viewers_of(name)}

    def _report(self, room: Room, kind: Kind, teams: Teams, name: str, what: str) -> None:
        advice = 'if it gets members later, list the teams, as in dict[str, Literal["#red", "#blue"]]'
        if not name.startswith("#"):
            advice = "name a `member.key`, or a team with its '#'"
        elif not kind.teams:
            advice = "declare the field that assigns the teams with teams=True"
        self._warn(
            f"room {room.name}: {what} is for {name!r}, which is no member or team (teams: "
            f"{', '.join(sorted(teams.members)) or 'none'}); {_correction(room, teams, name) or advice}"
        )


def _correction(room: Room, teams: Teams, name: str) -> str:
    """Return advice if a name evidently means a team or member."""
    if f"#{name}" in teams.members:
        return f"write '#{name}'"
    if any(viewer.name == name and not viewer.watches for viewer in room.viewers.values()):
        return "use `member.key` instead of `member.name`"
    return "separate names by spaces, without commas" if "," in name else ""


def _declared_teams(kind: Kind) -> list[str]:
    types = (type_ for name in kind.teams for type_ in walk(kind.fields[name].declared))
    return [team for type_ in types if isinstance(type_, Choice) for team in type_.values]
