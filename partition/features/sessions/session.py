"""A session (one login of one user), and its stored form."""

from __future__ import annotations

from hmac import compare_digest
from math import inf
from typing import ClassVar

import msgspec
from msgspec import Struct, field

from connserver.limits import ROOM_NAME_BYTES, ROOM_NAMES_BYTES, ROOMS_PER_SESSION
from connserver.protocol.model import Message
from partition.features.sessions.reply_cache import ReplyCache
from partition.features.sessions.room_positions import RoomPositions
from partition.features.sync.grid import View
from partition.kernel.event_log import EventLog
from partition.kernel.system_objects import Fields, StoredRecord
from partition.messages.callers import Caller
from partition.messages.operations import Binding, Departure, Join
from partition.messages.pending_requests import RequestKey, RequestSource

NO_ROLES: frozenset[str] = frozenset()


class PendingSearch(msgspec.Struct):
    """A join that is searching for a room of a `kind`. For `number` and `hears`, see `Join`.

    `behind` holds the user's other joins for the same `search`. They start when this one ends, so they find
    the same room. `left` lists the rooms that the session has left since it sent the join.
    """

    number: int
    kind: str
    search: int
    hears: str = ""
    behind: list[Join] = msgspec.field(default_factory=list)
    left: list[str] = msgspec.field(default_factory=list)


class StoredSession(StoredRecord):
    """The stored form of a session. `Session.record` writes it, and `SessionRegistry.load` reads it.

    The field names are a storage format. A field without a docstring holds the `Session` attribute of the
    same name.
    """

    KIND: ClassVar[str] = "cs.session"

    user: int
    name: str
    roles: list[str]
    tokens: list[str]
    place: Binding | None
    """`Session.binding`."""
    expires: float
    rooms: list[str]
    """The keys of `Session.rooms`."""
    view: View | None = None
    bot: str = ""
    hears: dict[str, str] = msgspec.field(default_factory=dict)
    resumed: RequestSource | None = None
    """`Session.resumed_by`."""
    lost: bool | None = None
    """None if the record lacks it. The session then counts as lost if it has no connection."""
    joins: int = 0
    numbers: list[int] = msgspec.field(default_factory=list)
    """The values of `Session.rooms`, in the order of `rooms`. If the list is empty, all are 0."""
    searches: list[PendingSearch] = msgspec.field(default_factory=list)
    logged_in: float = 0.0
    """0 for a bot, or if the stored session lacks it. It then loads as the current time."""
    roles_until: float = inf
    claims: Fields = msgspec.field(default_factory=dict)
    build: int = 0
    departures: tuple[Departure, ...] = ()


class Session(Struct):
    """One login of one user. While no client is connected, `binding` is None and it ends at `expires`.

    Assigning an attribute stores nothing. `SessionRegistry` writes the `record`, which has only the
    attributes in `StoredSession`. `replies` and `events` store themselves as separate objects.
    """

    oid: int
    user: int
    name: str
    roles: frozenset[str]
    tokens: list[str]
    """Digests of the secrets that resume it, oldest first; see `connserver.auth.resume_tokens`.

    A bot and a revoked session have none.
    """
    binding: Binding | None
    expires: float
    """In Unix seconds. 0 while a client is connected, and for a bot, which never expires."""
    replies: ReplyCache
    events: EventLog
    rooms: dict[str, int] = field(default_factory=dict)
    """The rooms that the session is in or has asked to join, each with the number of its latest join."""
    joins: int = 0
    """The number of the last join."""
    searches: dict[int, PendingSearch] = field(default_factory=dict)
    """Joins that look for a room, by number."""
    view: View | None = None
    """The session's area of interest. A change is stored later, by `write_views`."""
    view_source: str = ""
    """The room that has set the view, or ""; not stored."""
    bot: str = ""
    """The plugin that controls it; "" for a client's session."""
    granted_roles: frozenset[str] = frozenset()
    """Roles that an operator gave to the user; stored with the user by `auth.roles`."""
    hears: dict[str, str] = field(default_factory=dict)
    """For a bot: room → the callback that receives the room's messages."""
    resumed_by: RequestSource | None = None
    """The resume request that last bound the session. If a new primary gets it again, it must not replay
    again.
    """
    logged_in: float = 0.0
    """The time of the client's latest login."""
    roles_until: float = inf
    """When the token that granted `roles` expires, and the roles with it."""
    claims: Message = field(default_factory=dict)
    """The login's claims about the user, for `ctx.claims`."""
    build: int = 0
    """The build number that the client sent with its login or its latest resume."""
    lost: bool = False
    """Whether plugins and rooms have been notified of a disconnect; see `presence`."""
    transaction: tuple[RequestKey, float] | None = None
    """Its request that is fetching objects, and the world time at which that began. This is not stored."""
    address: str = ""
    """Its client's IP address. It is never stored: after a failover the gateway reports it again."""
    has_address: bool = True
    """False from a failover until the gateway has reported `address`."""
    queued_resumes: int = 0
    """The resumes of this session that wait for a busy worker."""
    retry_by: float = 0.0
    """When a client that has given up a queued resume should have sent the next. This is not stored."""
    departures: tuple[Departure, ...] = ()
    """The memberships that rooms have recently ended, oldest first."""
    positions: RoomPositions | None = None
    """What its client has reported since its latest resume. This is not stored."""
    spared_until: float = 0.0
    """Until when another session's logout does not end it, because it may be a live tab; not stored."""
    may_be_newcomer: bool = True
    """False once its calls need not be reported to `Newcomers`; not stored."""
    left_world: str = ""
    """The world that its client has left last, and may still list because of a late frame; not stored."""

    @property
    def token(self) -> str:
        """The newest resume token, hashed."""
        return f"{self.oid:016x}.{self.tokens[-1]}"

    def token_index(self, digest: str) -> int:
        """Return the index of a digest among the valid tokens, or -1."""
        return next((index for index, token in enumerate(self.tokens) if compare_digest(token, digest)), -1)

    def may_join(self, room: str) -> bool:
        """Whether the session is in this room, or can join it within the limits on room count and name
        length.
        """
        if room in self.rooms:
            return True
        if len(self.rooms) + len(self.searches) >= ROOMS_PER_SESSION:
            return False
        # Fast path: with few rooms, even the longest names fit.
        if len(self.rooms) * ROOM_NAME_BYTES < ROOM_NAMES_BYTES:
            return True
        return sum(len(name.encode()) for name in (*self.rooms, room)) <= ROOM_NAMES_BYTES

    def record(self) -> StoredSession:
        """The stored form."""
        return StoredSession(
            user=self.user,
            name=self.name,
            roles=sorted(self.roles),
            tokens=self.tokens,
            place=self.binding,
            expires=self.expires,
            rooms=list(self.rooms),
            view=self.view,
            bot=self.bot,
            hears=self.hears,
            resumed=self.resumed_by,
            lost=self.lost,
            joins=self.joins,
            numbers=list(self.rooms.values()),
            searches=list(self.searches.values()),
            logged_in=self.logged_in,
            roles_until=self.roles_until,
            claims=self.claims,
            build=self.build,
            departures=self.departures,
        )


def caller_of_session(session: Session) -> Caller:
    """The caller of this session's requests, with the roles from its login and those from operators."""
    roles = session.roles | session.granted_roles if session.granted_roles else session.roles
    return Caller(user=session.user, session=session.oid, name=session.name, roles=roles, build=session.build)
