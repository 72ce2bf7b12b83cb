"""Describes what a plugin change deletes, harms or hides."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from connserver.util.quantities import counted

MAX_AFFECTED: Final = 1_000
"""How many players or objects an impact lists."""

ROLLBACK_ADVICE: Final = (
    "A rollback loads the previous code unchanged, so a migration takes a new version: add it to a copy of "
    "that code, and reload the copy."
)


class Impact(Struct, frozen=True):
    """A sentence, in which `{}` stands for the `count` and its `noun`.

    `deletes` and `harms` each need a consent of their own. With `is_partial`, the count is only a lower
    bound. `affected` names players as "user NAME", and other objects by kind and ID. With `asks`, it is
    probably a mistake, so an operator at a terminal is asked, while a script goes ahead.
    """

    text: str
    noun: str
    count: int
    deletes: bool = False
    is_partial: bool = False
    harms: bool = False
    example: str = ""
    affected: tuple[str, ...] = ()
    asks: bool = False

    def __str__(self) -> str:
        amount = counted(self.count, self.noun)
        if self.is_partial:
            amount = f"at least {amount}" if self.count else f"an unknown number of {self.noun}s"
        return self.text.replace("{}", amount, 1) + (f" Example: {self.example}" if self.example else "")


def totals(impacts: Iterable[Impact]) -> list[Impact]:
    """Add up the counts of equal sentences, and leave out those that affect nothing."""
    by_text: dict[tuple[str, str], Impact] = {}
    for impact in impacts:
        if other := by_text.get((impact.text, impact.noun)):
            impact = replace(
                other,
                count=impact.count + other.count,
                is_partial=impact.is_partial or other.is_partial,
                affected=tuple(dict.fromkeys((*other.affected, *impact.affected)))[:MAX_AFFECTED],
            )
        by_text[impact.text, impact.noun] = impact
    return [impact for _, impact in sorted(by_text.items()) if impact.count or impact.is_partial]


def deletions(impacts: Iterable[Impact]) -> list[str]:
    """Return the sentences that need consent."""
    return [str(impact) for impact in impacts if impact.deletes]
