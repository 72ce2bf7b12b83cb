"""The record beside each user object that holds their rating and current search."""

from hashlib import blake2b
from typing import Literal, TypedDict

from connserver import Context, Object, Ref
from connserver.parts.ranked.ratings import INITIAL_MU, INITIAL_SIGMA

State = Literal["idle", "searching", "matched", "playing"]


class RankedStatus(TypedDict):
    """What clients know of their own record."""

    state: State
    queue: str
    room: str
    rating: int
    matches: int


class Record(Object):
    """The fields of the kind `NAME-rating`."""

    player: str
    mu: float = INITIAL_MU
    sigma: float = INITIAL_SIGMA
    matches: int = 0
    state: State = "idle"
    searches: int = 0
    search: str = ""
    since: float = 0.0  # of the ticket that was matched
    may_requeue: bool = False
    queue: str = ""
    party: Ref[Object] | None = None
    ticket: str = ""  # empty until the party's room has answered
    room: str = ""
    abandoned: list[str] = []  # noqa: RUF012  # searches whose room has ended, and whose rating may be parked


def status_of(record: Record | None) -> RankedStatus:
    """Return a player's status. They have no record before their first search."""
    if record is None:
        return RankedStatus(state="idle", queue="", room="", rating=round(INITIAL_MU), matches=0)
    return RankedStatus(
        state=record.state,
        queue=record.queue,
        room=record.room,
        rating=round(record.mu),
        matches=record.matches,
    )


def begin_search(ctx: Context, record: Record) -> None:
    """Give the record a new search ID. It does not come from `ctx.random`, which a game can seed."""
    record.state, record.room, record.searches = "searching", "", record.searches + 1
    record.search = digest(record.ref, str(record.searches), str(ctx.now))  # a recovery can rewind the count


def digest(*words: str) -> str:
    """Return an ID that depends only on these words."""
    return blake2b(" ".join(words).encode(), digest_size=10).hexdigest()
