"""Editions: safer rules that a plugin opts into, because they would break some released games."""

from __future__ import annotations

from enum import Enum
from typing import Final

NO_EDITION: Final = 0


class Rule(Enum):
    """What an edition changes. `cs-cluster check` prints the values."""

    NO_HIDDEN_VALUES = "an update stops if stored values would become invisible"
    SAME_FOR_DORMANT = "an update stops if an edited migration or default would apply only to some objects"
    NONE_STAYS_NONE = "a kind's conversion with `str`, `int` or `float` leaves None as it is"
    WATCHED_USERS = "`on_watch` in the kind of users lets other players watch their shared fields"
    GUESTS_ONLY = "the name of a private room does not replace its invitation code"
    SAME_KIND_OF_USERS = "an update stops if it would change the kind of users"
    SERVER_FILLS_CALLER = "the server fills `caller` in every method, and no client can send it"
    STRICT_CHECKS = "an access check allows only by returning None or True"
    TIMERS_OUTLAST_OPTIONALS = "a repeating timer continues with None when an optional object is deleted"


RULES: Final[dict[int, tuple[Rule, ...]]] = {
    NO_EDITION: (),
    2027: (
        Rule.NO_HIDDEN_VALUES,
        Rule.SAME_FOR_DORMANT,
        Rule.NONE_STAYS_NONE,
        Rule.WATCHED_USERS,
        Rule.GUESTS_ONLY,
        Rule.SAME_KIND_OF_USERS,
        Rule.SERVER_FILLS_CALLER,
        Rule.STRICT_CHECKS,
        Rule.TIMERS_OUTLAST_OPTIONALS,
    ),
}
"""The rules of each edition. Those of a released edition never change."""

NEWEST: Final = max(RULES)


def edition_problem(edition: object) -> str:
    """Return why a plugin cannot declare this edition, or ""."""
    if type(edition) is int and edition in RULES:
        return ""
    return f"there is no edition {edition!r} in this release of ConnServer; write the number {NEWEST}"


def describe_newest(plugin: str, rules: tuple[Rule, ...]) -> str:
    """Say what the newest edition would change for a plugin with these rules, or return ""."""
    changes = [rule.value for rule in RULES[NEWEST] if rule not in rules]
    if not changes:
        return ""
    return (
        f"plugin {plugin} does not declare edition={NEWEST}, with which {'; '.join(changes)}. "
        "See docs/reference/plugins.md#editions"
    )
