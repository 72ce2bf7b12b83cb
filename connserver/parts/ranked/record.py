"""The record beside each user object that holds their rating and current search."""

from hashlib import blake2b
from typing import Literal, NamedTuple, NotRequired, TypedDict

from connserver import Context, Object, Ref
from connserver.parts.mentions import pseudonym_of
from connserver.parts.ranked.ratings import INITIAL_MU, INITIAL_SIGMA

State = Literal["idle", "searching", "matched", "playing"]


class RankedStatus(TypedDict):
    """What clients know of their own record."""

    state: State
    queue: str
    room: str
    rating: int
    matches: int
    rematch: NotRequired[bool]


class Entrant(TypedDict):
    """A waiting player. `search` identifies one search of the player whose record is `record`.

    With blocks, `player` is their `player_id`, and `avoided` has those of the blocked, separated by spaces.
    With `match_by`, its result is in `match_value`.
    """

    record: Ref[Object]
    search: str
    rating: float
    online: bool
    player: NotRequired[str]
    avoided: NotRequired[str]
    match_value: NotRequired[float]


class Pairing(NamedTuple):
    """A player's team in a new match. `since` is when their ticket began to wait."""

    entrant: Entrant
    team: int
    since: float = 0.0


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
    match_value: float | None = None  # what `match_by` has returned for the current search
    queue: str = ""
    party: Ref[Object] | None = None
    ticket: str = ""  # empty until the party's room has answered
    room: str = ""
    abandoned: list[str] = []  # searches whose room has ended, and whose rating may be parked
    offer: Ref[Object] | None = None  # of a rematch, which the player has accepted if they are searching
    offer_queue: str = ""
    rematches: int = 0  # accepted since the last search in a queue


def status_of(record: Record | None) -> RankedStatus:
    """Return a player's status. They have no record before their first search."""
    if record is None:
        return RankedStatus(state="idle", queue="", room="", rating=round(INITIAL_MU), matches=0)
    status = RankedStatus(
        state=record.state,
        queue=record.queue,
        room=record.room,
        rating=round(record.mu),
        matches=record.matches,
    )
    if record.offer:
        status["rematch"] = True
    return status


def player_id(name: str) -> str:
    """Return what stands for a login name in tickets and offers."""
    return pseudonym_of(name).strip()


def begin_search(ctx: Context, record: Record) -> None:
    """Give the record a new search ID. It does not come from `ctx.random`, which a game can seed."""
    record.state = "searching"
    record.room = ""
    record.searches += 1
    record.search = digest(record.ref, str(record.searches), str(ctx.now))  # a recovery can rewind the count


def digest(*words: str) -> str:
    """Return an ID that depends only on these words."""
    return blake2b(" ".join(words).encode(), digest_size=10).hexdigest()
