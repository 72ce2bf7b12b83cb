"""`Ranked`: skill ratings and matchmaking.

A search passes from the player's record (`ranked`) to a ticket in a queue (`queues`), then to a seat in a
room (`match`), and ends at the record again. A rematch waits at an offer (`rematches`) instead of in a queue.
`matching`, `avoidance` and `ratings` are the pure algorithms.
"""

from connserver.parts.ranked.match import RankedMatch
from connserver.parts.ranked.ranked import Ranked

__all__ = ["Ranked", "RankedMatch"]
