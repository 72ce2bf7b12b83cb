"""Tells a developer of audiences that name no team or member. Such a mistake is otherwise silent."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from connserver.protocol.annotations import Choice, walk
from partition.features.rooms.room import Room
from partition.features.sync.audiences import audience_of
from partition.objects.schema.kinds import Kind
from partition.objects.teams import ALL, SPECTATORS, Teams


class UnknownNames:
    """Checks each name once for each kind of room, because an entry can outlast its member or team."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._checked: dict[Kind, set[str]] = {}

    def check_entries(self, room: Room, kind: Kind, teams: Teams, state: Any) -> None:
        """Check the entries in `state`, which has some of the room's shared fields."""
        for name, entries in state.items():
            field = kind.fields[name].shared
            if field is None or not field.is_by_entry:
                continue
            if field.seen_by:
                names = (each for key, entry in entries.items() for each in audience_of(field, key, entry))
            else:
                names = (key for key in entries if key.startswith("#"))
            self.check(room, kind, teams, names, f"an entry of `{name}`")

    def check(self, room: Room, kind: Kind, teams: Teams, audience: Iterable[str], what: str) -> None:
        """Check the audience of `what`."""
        if kind not in self._checked:
            self._checked[kind] = {ALL, SPECTATORS, *_declared_teams(kind)}
        checked = self._checked[kind]
        checked.update(teams.members, teams.by_own_name)
        names = set(audience) - checked
        checked |= names
        if unknown := [name for name in names if not room.viewers_of(name)]:
            existing = ", ".join(sorted(teams.members)) or "none"
            self._warn(
                f"room {room.name}: {what} is addressed to {min(unknown)!r}, which is no `member.key` and no "
                f"team in a field with teams=True (teams: {existing}). If it is a team that gets members "
                'later, list the teams in the annotation: dict[str, Literal["#red", "#blue"]]'
            )


def _declared_teams(kind: Kind) -> list[str]:
    types = (type_ for name in kind.teams for type_ in walk(kind.fields[name].declared))
    return [team for type_ in types if isinstance(type_, Choice) for team in type_.values]
