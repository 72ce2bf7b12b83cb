"""The names by which an entry of a shared map, or an event, addresses the viewers of a room.

An *audience* is a list of names, and a viewer is in it if it has one of them. Every viewer has `ALL` and its
*own name*, which is its member key or `SPECTATORS`. The room's `teams` fields give further names to an own
name. A team's name begins with "#" and a member key never does, so no login name can pass for a team.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

ALL: Final = "#all"
SPECTATORS: Final = "#spectators"


def names_in(value: str | Iterable[str] | None) -> Iterable[str]:
    """Return the names in an audience, or in a member's teams. A string separates them by spaces."""
    return value.split() if isinstance(value, str) else value or ()


def team_violations(field: Any) -> Iterator[str]:
    """Describe the mistakes in the value of a `teams` field."""
    for own, teams in dict.items(field):
        if own.startswith("#") and own != SPECTATORS:
            yield f"its keys are member keys or {SPECTATORS!r}, unlike {own!r}; teams go into its values"
        for team in names_in(teams):
            if not team.startswith("#") or team.split() != [team] or "," in team:
                yield f"a team's name is '#' and one word without a comma, such as '#red', unlike {team!r}"


class Teams:
    """The team memberships in a room's `teams` fields."""

    def __init__(self, fields: Iterable[Mapping[str, Any]] = ()) -> None:
        self.by_own_name: dict[str, set[str]] = {}
        self.members: dict[str, list[str]] = {}
        """The own names in each team."""
        self.sessions: dict[str, frozenset[int]] = {}
        """A cache of the sessions in each team. A change of any viewer drops it."""
        for field in fields:
            for own, teams in field.items():
                own_teams = self.by_own_name.setdefault(own, set())
                for team in names_in(teams):
                    if team.startswith("#") and own != ALL:  # a value can be older than `teams=True`
                        own_teams.add(team)
                        self.members.setdefault(team, []).append(own)

    def names_of(self, own: str) -> set[str]:
        """Return all names of the viewers with this own name."""
        return {ALL, own, *self.by_own_name.get(own, ())}

    def with_members(self, audience: Iterable[str]) -> set[str]:
        """Return the names of an audience, and the own names in its teams."""
        return {each for name in audience for each in (name, *self.members.get(name, ()))}

    def moved_since(self, former: Teams) -> list[str]:
        """Return the own names whose teams differ."""
        candidates = former.by_own_name | self.by_own_name
        return [own for own in candidates if former.names_of(own) != self.names_of(own)]
