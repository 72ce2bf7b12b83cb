"""Keeps players out of the matches of those whom they have blocked.

A search carries its player's newest blocks, because a queue cannot read block lists in other partitions. They
are pseudonyms, so that no login name is stored there, and form one string, which is quick to load.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from connserver.parts.ranked.record import Entrant

MAX_AVOIDED: Final = 100


def find_conflicts(tickets: Mapping[int, Sequence[Entrant]]) -> dict[int, set[int]]:
    """Return the other tickets that each ticket must not meet, whichever side has blocked the other."""
    # A search from before the game passed `blocks` has neither key.
    ticket_of = {each.get("player"): ticket for ticket, entrants in tickets.items() for each in entrants}
    conflicts: dict[int, set[int]] = {}
    for ticket, entrants in tickets.items():
        avoided = " ".join(entrant.get("avoided", "") for entrant in entrants).split()
        for other in set(map(ticket_of.get, avoided)):
            if other is not None and other != ticket:
                conflicts.setdefault(ticket, set()).add(other)
                conflicts.setdefault(other, set()).add(ticket)
    return conflicts
