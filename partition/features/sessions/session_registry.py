"""The sessions of this group's users, and the connection that each is bound to.

Invariant: a session is bound to at most one connection, and only a valid resume token can move it to another.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from itertools import takewhile
from math import inf

import msgspec

from connserver.cluster.messages import OutputKind
from connserver.limits import DEPARTURES_PER_SESSION
from connserver.protocol.ids import format_oid, partition_of
from connserver.protocol.model import Message, pack
from partition.features.rooms.room import NOT_CONNECTED
from partition.features.sessions.reply_cache import BLOCK, ReplyCache, direct_events
from partition.features.sessions.session import NO_ROLES, PendingSearch, Session, StoredSession
from partition.features.sync.grid import View
from partition.kernel.event_log import EventLog
from partition.kernel.signals import Signal
from partition.kernel.stops import Stops
from partition.kernel.system_objects import SystemObjects
from partition.kernel.turn import TURN_BYTES
from partition.messages.operations import Binding, Departure, Join
from partition.messages.pending_requests import RequestSource

MAX_RESUME_TOKENS = 16
"""A session's valid resume tokens are the last one used and those issued since. There can be several, because
a client retries its resume at one gateway after another while the group has no primary.
"""

OTHER_TAB_S = 15.0
"""How long a tab may be offline and still survive the logout of another one."""
RESUME_RETRY_S = 15.0
"""The time in which a client library repeats a resume that it has given up."""

UNNOTICED_LOSS_S = 60.0
"""How long a dead connection can look alive: two keepalive intervals of the default length."""


class SessionRegistry:
    """All sessions of a group."""

    def __init__(self, objects: SystemObjects, stops: Stops, window_s: float, max_age_s: float) -> None:
        """A session expires `window_s` after a disconnect, or `max_age_s` after its latest login."""
        self.turn = objects.turn
        self._objects = objects
        self._stops = stops
        self._window_s = window_s
        self.longest_absence_s = window_s + UNNOTICED_LOSS_S
        """How long a client can be unreachable and still resume."""
        self._max_age_s = max_age_s
        self._by_oid: dict[int, Session] = {}
        self._by_binding: dict[Binding, Session] = {}
        self._by_user: dict[int, dict[int, Session]] = {}
        self._by_login: OrderedDict[int, Session] = OrderedDict()
        """Client sessions, ordered by their latest login."""
        self._client_sessions = Counter[int]()
        """By user, the number of sessions other than those of bots."""
        self.online: set[int] = set()
        """The users who have a session that is bound to a connection."""
        self._disconnected: dict[int, Session] = {}
        self._bots: dict[int, Session] = {}
        self.granted_roles: dict[int, frozenset[str]] = {}
        """The roles that operators gave to users; kept by `partition.features.sessions.auth.roles`."""
        self.joining: Signal[[int]] = Signal()
        """A session of this user begins to join a room or a world."""
        self.unbinding: Signal[[Session]] = Signal()
        """A session is about to lose its connection."""
        self.leaving: Session | None = None
        """The session whose `on_leave` or `on_expire` hooks are running. It does not count as connected."""
        self._changed_views: dict[int, None] = {}
        """Sessions whose view has changed and is not stored yet, in the order of the changes."""

    def __len__(self) -> int:
        return len(self._by_oid)

    # --- loading ---

    def load(self) -> None:
        """Load the sessions from the group's objects, and extend their resume windows by the stops."""
        now = self.turn.now
        stored = list(self._objects.all(StoredSession))
        for oid, record in sorted(stored, key=lambda item: item[1].logged_in or now):
            numbers = record.numbers or [0] * len(record.rooms)
            replies, events = self._create_caches(oid, is_new=False)
            session = Session(
                oid=oid,
                user=record.user,
                name=record.name,
                roles=frozenset(record.roles),
                tokens=record.tokens,
                binding=record.place,
                expires=record.expires,
                replies=replies,
                events=events,
                rooms=dict(zip(record.rooms, numbers, strict=True)),
                joins=record.joins,
                searches={item.number: item for item in record.searches},
                view=record.view,
                bot=record.bot,
                hears=record.hears,
                resumed_by=record.resumed,
                logged_in=record.logged_in or now,  # a stored session can lack it
                roles_until=record.roles_until,
                claims=record.claims,
                build=record.build,
                departures=record.departures,
                has_address=False,
                lost=record.place is None if record.lost is None else record.lost,
            )
            self._add(session)
        for session in self._disconnected.values():  # a shutdown disconnects everybody before it stops us
            session.expires += self._stops.seconds_since(session.expires - self._window_s)
        self._sort_disconnected()

    def _sort_disconnected(self) -> None:
        self._disconnected = dict(sorted(self._disconnected.items(), key=lambda item: item[1].expires))

    def _create_caches(self, session: int, *, is_new: bool = True) -> tuple[ReplyCache, EventLog]:
        replies = ReplyCache(self._objects, session, is_new=is_new)
        return replies, direct_events(self._objects, session, is_new=is_new)

    def _add(self, session: Session) -> None:
        if session.view is None:  # All sessions of a user share one view, so a second one reveals nothing.
            session.view = next((other.view for other in self.of_user(session.user) if other.view), None)
        session.granted_roles = NO_ROLES if session.bot else self.granted_roles.get(session.user, NO_ROLES)
        self._by_oid[session.oid] = session
        self._by_user.setdefault(session.user, {})[session.oid] = session
        if session.bot:
            self._bots[session.oid] = session
            return
        self._by_login[session.oid] = session
        self._client_sessions[session.user] += 1
        if session.binding is None:
            self._disconnected[session.oid] = session
        else:
            self._by_binding[session.binding] = session
            self.online.add(session.user)

    # --- lookup ---

    def at(self, gateway: int, connection: int) -> Session | None:
        """The session that is bound to this connection."""
        return self._by_binding.get((gateway, connection))

    @property
    def gateways(self) -> frozenset[int]:
        """The boots of the gateways that sessions are bound to."""
        return frozenset(gateway for gateway, _ in self._by_binding)

    @property
    def connected(self) -> int:
        """The number of sessions that are bound to a connection."""
        return len(self._by_binding)

    def get(self, oid: int) -> Session | None:
        """The session with this id."""
        return self._by_oid.get(oid)

    def of_user(self, user: int) -> list[Session]:
        """All sessions of a user."""
        return list(self._by_user.get(user, {}).values())

    def abandoned_by(self, user: int) -> list[Session]:
        """The sessions of a user whose clients are neither connected nor waiting for their resume."""
        disconnected = (session for session in self.of_user(user) if session.oid in self._disconnected)
        return [session for session in disconnected if not self.is_resuming(session)]

    def with_token(self, token: str) -> Session | None:
        """The session that this hashed resume token is valid for."""
        oid, _, digest = token.partition(".")
        session = self._by_oid.get(int(oid, 16))
        if session is None or session.token_index(digest) < 0:
            return None
        return session

    @property
    def players(self) -> int:
        """The number of users for whom `is_player` holds."""
        return len(self._client_sessions)

    def is_player(self, user: int) -> bool:
        """Whether a user has a client's session, connected or not."""
        return user in self._client_sessions

    def all(self) -> list[Session]:
        """All sessions, connected or not."""
        return list(self._by_oid.values())

    def bots(self) -> list[Session]:
        """The sessions that plugins control."""
        return list(self._bots.values())

    def expired(self, now: float) -> list[Session]:
        """The sessions whose resume window has passed, or whose last login is too old."""
        timed_out = {oid: session for oid, session in self._disconnected.items() if session.expires <= now}
        too_old = takewhile(self.is_too_old, self._by_login.values())
        return list({**timed_out, **{session.oid: session for session in too_old}}.values())

    def is_too_old(self, session: Session) -> bool:
        """Whether a session's last login has expired."""
        return session.logged_in + self._max_age_s <= self.turn.now

    def resume_queued(self, session: Session) -> None:
        """Record that a valid resume waits for its turn."""
        session.queued_resumes += 1

    def resume_dequeued(self, session: Session) -> None:
        """Record that such a resume is about to run, or was given up."""
        session.queued_resumes -= 1
        if session.binding is None:  # a gateway can resend a resume that has already succeeded
            session.retry_by = self.turn.now + RESUME_RETRY_S

    def is_resuming(self, session: Session) -> bool:
        """Whether a session is disconnected only because this worker is busy."""
        return session.queued_resumes > 0 or self.turn.now < session.retry_by

    def describe(self, session: Session) -> Message:
        """Return the fields of the reply to a login or resume."""
        until = min(session.logged_in + self._max_age_s, session.roles_until)
        return {
            "oid": format_oid(session.user),
            "user": session.name,
            "resume": session.token,
            "resume_window_s": int(self._window_s),
            **({"login_again_s": max(0, round(until - self.turn.now))} if until < inf else {}),
        }

    def skip_pause(self, seconds: float) -> None:
        """Extend the resume windows by a time in which no client could resume. This is not stored."""
        for session in self._disconnected.values():
            session.expires += seconds

    def next_expiry(self) -> float:
        """Return when the first session expires, or infinity."""
        resumable = next((session.expires for session in self._disconnected.values()), inf)
        return min(
            resumable,
            next((session.logged_in + self._max_age_s for session in self._by_login.values()), inf),
        )

    @property
    def has_changed_views(self) -> bool:
        """Whether `write_views` has something to do."""
        return bool(self._changed_views)

    # --- binding ---

    def open(
        self,
        user: int,
        name: str,
        roles: frozenset[str],
        binding: Binding,
        digest: str,
        *,
        roles_until: float = inf,
        claims: Message | None = None,
        build: int = 0,
    ) -> Session:
        """Create a session bound to this connection. `digest` is the digest of its resume token."""
        oid = self._objects.allocate(partition_of(user), BLOCK, BLOCK)
        replies, events = self._create_caches(oid)
        session = Session(
            oid=oid,
            user=user,
            name=name,
            roles=roles,
            tokens=[digest],
            binding=binding,
            expires=0.0,
            replies=replies,
            events=events,
        )
        session.logged_in = self.turn.now
        session.roles_until = roles_until
        session.claims = claims or {}
        session.build = build
        self._add(session)
        self._write(session)
        return session

    def logged_in_again(self, session: Session, claims: Message) -> None:
        """Record a repeated login, which resets the session's age."""
        session.logged_in = self.turn.now
        session.claims = claims
        self._by_login.move_to_end(session.oid)
        self._write(session)

    def set_roles(self, session: Session, roles: frozenset[str], until: float) -> None:
        """Replace the roles from the session's login. `until` is when their token expires."""
        session.roles = roles
        session.roles_until = until
        self._write(session)

    def open_bot(self, user: int, name: str, plugin: str, roles: frozenset[str]) -> Session:
        """Create a session without a client; it does not expire."""
        oid = self._objects.allocate(partition_of(user), BLOCK, BLOCK)
        replies, events = self._create_caches(oid)
        session = Session(
            oid=oid,
            user=user,
            name=name,
            roles=roles,
            tokens=[],
            binding=None,
            expires=0.0,
            replies=replies,
            events=events,
            bot=plugin,
        )
        self._add(session)
        self._write(session)
        return session

    def has_resumed(self, oid: int, request: RequestSource) -> bool:
        """Whether this same request has already bound the session, so that its reply is being sent.

        False if the gateway has since been presumed dead, because its outputs were then dropped.
        """
        session = self._by_oid.get(oid)
        return session is not None and session.resumed_by == request and session.binding is not None

    def may_be_abandoned(self, oid: int, digest: str, binding: Binding) -> bool:
        """Whether another connection has already resumed the session with this same token.

        If so, the client has retried its resume, and it is unknown which of the two attempts it has
        abandoned.
        """
        session = self._by_oid.get(oid)
        return (
            session is not None
            and session.resumed_by is not None
            and session.binding not in (None, binding)
            and session.token_index(digest) == 0
        )

    def resume(
        self, oid: int, digest: str, following: str, request: RequestSource
    ) -> tuple[Session, Binding | None] | None:
        """Bind a session to the connection of a resume request.

        `digest` is the digest of the token presented, and `following` that of the token to issue. Returns
        (session, its previous connection if that differs), or None if the session has ended or the token is
        no longer valid.
        """
        binding = request[:2]
        session = self._by_oid.get(oid)
        if session is None:
            return None
        index = session.token_index(digest)
        if index < 0:
            return None
        former = session.binding
        # An abandoned resume may arrive after the client's next one. Tokens issued after the one used here
        # therefore stay valid until one of them is used.
        later = [token for token in session.tokens[index + 1 :] if token != following]
        max_later = MAX_RESUME_TOKENS - 2
        session.tokens = [digest, *later[-max_later:], following]
        session.resumed_by = request
        self._bind(session, binding)
        return session, former if former != binding else None

    def rebind(self, oid: int, digest: str, binding: Binding) -> Session | None:
        """After a failover, confirm that a connection owns this session. Return None if it does not."""
        session = self._by_oid.get(oid)
        if session is None or session.token_index(digest) < 0:
            return None
        if session.binding != binding:
            if session.binding is not None:
                return None
            self._bind(session, binding)
        return session

    def disconnect(self, session: Session) -> None:
        """Unbind a session from its closed connection, and start its resume window."""
        self._unbind(session)
        # A reloaded page disconnects before its successor logs in.
        is_other_tab = session.user in self.online
        session.spared_until = self.turn.now + OTHER_TAB_S if is_other_tab else 0.0
        session.expires = self.turn.now + self._window_s
        self._disconnected.pop(session.oid, None)  # they are ordered by their expiry
        self._disconnected[session.oid] = session
        self._write(session)

    def expire_by(self, session: Session, time: float) -> None:
        """Shorten the resume window of a disconnected session."""
        if time < session.expires:
            session.expires = time
            self._sort_disconnected()
            self._write(session)

    def revoke(self, session: Session) -> None:
        """Disconnect a session for good. It holds its seats until its resume window has passed."""
        session.tokens = []
        self.disconnect(session)

    def set_lost(self, session: Session, *, lost: bool) -> None:
        """Store whether the session's disconnect has been reported."""
        session.lost = lost
        self._write(session)

    def end_if_idle_bot(self, session: Session) -> None:
        """End a bot that is in no room. Nothing else would, and its next join creates it again."""
        if session.bot and not (session.rooms or session.searches):
            self.end(session)

    def end(self, session: Session) -> None:
        """Delete a session after a logout, a kick or its expiry."""
        self._unbind(session)
        self._disconnected.pop(session.oid, None)
        self._bots.pop(session.oid, None)
        self._by_login.pop(session.oid, None)
        self._changed_views.pop(session.oid, None)
        del self._by_oid[session.oid]
        if not session.bot:
            self._client_sessions[session.user] -= 1
            if not self._client_sessions[session.user]:
                del self._client_sessions[session.user]
        of_user = self._by_user[session.user]
        del of_user[session.oid]
        if not of_user:
            del self._by_user[session.user]
        session.replies.delete()
        session.events.delete()
        self._objects.delete(session.oid, StoredSession.KIND)

    def _bind(self, session: Session, binding: Binding) -> None:
        self._unbind(session)
        self._disconnected.pop(session.oid, None)
        session.binding = binding
        session.expires = session.retry_by = 0.0
        self._by_binding[binding] = session
        self.online.add(session.user)
        self._write(session)

    def _unbind(self, session: Session) -> None:
        if session.binding is not None:
            self.unbinding.emit(session)
            self._by_binding.pop(session.binding, None)
            session.binding = None
            if all(other.binding is None for other in self.of_user(session.user)):
                self.online.discard(session.user)

    # --- rooms and events ---

    def begin_join(self, session: Session, room: str, hears: str = "") -> int:
        """Record a join request, and return its number."""
        self.joining.emit(session.user)
        session.joins += 1
        session.rooms[room] = session.joins
        session.hears.pop(room, None)
        if hears:
            session.hears[room] = hears
        self._write(session)
        return session.joins

    def merge_join(self, session: Session, room: str, number: int) -> bool:
        """If the session is in a room, raise its join number there to `number`, and return True."""
        if room not in session.rooms:
            return False
        session.rooms[room] = max(number, session.rooms[room])
        self._write(session)
        return True

    def leave_room(self, session: Session, room: str) -> int:
        """Like `forget_room`, but the session's pending searches may not return to that room either."""
        for other in self.of_user(session.user):
            searches = [pending for pending in other.searches.values() if room.startswith(f"{pending.kind}:")]
            # A search that was asked for before this leave must not put the session back into the room.
            for search in searches:
                if other is session:
                    search.left = [*search.left, room]
                search.behind = [
                    msgspec.structs.replace(pending, left=[*pending.left, room])
                    if pending.session == session.oid
                    else pending
                    for pending in search.behind
                ]
            if searches and other is not session:
                self._write(other)
        return self.forget_room(session, room)

    def forget_room(self, session: Session, room: str) -> int:
        """Record that the session is no longer in a room, and return the number of its latest join."""
        number = session.rooms.pop(room)
        session.hears.pop(room, None)
        self._write(session)
        return number

    def set_departure(self, session: Session, departure: Departure) -> None:
        """Add or replace the record of an ended membership, and forget those that the client must have."""
        by_join = {(each.room, each.number): each for each in session.departures}
        by_join[departure.room, departure.number] = departure
        departures = list(by_join.values())
        oldest_needed = self.turn.now - self.longest_absence_s
        departures = [
            each for each in departures if each.sent_to != session.binding or each.at > oldest_needed
        ]
        if len(departures) > DEPARTURES_PER_SESSION:
            sent = (each for each in departures if each.sent_to != NOT_CONNECTED)
            departures.remove(next(sent, departures[0]))
        session.departures = tuple(departures)
        self._write(session)

    def begin_search(self, session: Session, join: Join) -> int:
        """Record a search for a room, and return the number of the join."""
        self.joining.emit(session.user)
        session.joins += 1
        search = PendingSearch(session.joins, join.room, join.search, join.hears, left=join.left)
        session.searches[session.joins] = search
        self._write(session)
        return session.joins

    def end_search(self, session: Session, number: int, room: str = "") -> PendingSearch | None:
        """End a search, which found `room` if that is set. Return None if it was already canceled."""
        search = session.searches.pop(number, None)
        if search is not None and room:
            session.rooms[room] = max(number, session.rooms.get(room, 0))
            if search.hears:
                session.hears[room] = search.hears
        self._write(session)
        return search

    def queue_behind(self, session: Session, search: PendingSearch, join: Join) -> None:
        """Store a join that starts when this search ends."""
        search.behind.append(join)
        self._write(session)

    def set_view(self, session: Session, view: View | None) -> None:
        """Change the session's view; `write_views` stores it."""
        session.view = view
        self._changed_views[session.oid] = None

    def write_views(self, limit: int) -> int:
        """Store up to `limit` changed views, stopping early if the turn is full.

        Returns the unused part of `limit`, or 0 if views remain.
        """
        while self._changed_views and limit > 0 and self._objects.turn.size < TURN_BYTES:
            limit -= 1
            oid = next(iter(self._changed_views))
            self._write(self._by_oid[oid])
        return 0 if self._changed_views else limit

    def send_event(self, session: Session, message: Message) -> None:
        """Number a direct event, store it for a resume, and send it if a client is connected."""
        body = pack({**message, "n": session.events.last + 1})
        session.events.add(body)
        if session.binding is not None:
            gateway, connection = session.binding
            self._objects.turn.output(gateway, [connection], OutputKind.EVENT, body)

    def send(self, session: Session, message: Message) -> None:
        """Send a message to the client, if one is connected."""
        if session.binding is not None:
            self._objects.turn.message(*session.binding, OutputKind.EVENT, message)

    def _write(self, session: Session) -> None:
        self._changed_views.pop(session.oid, None)
        self._objects.put(session.oid, session.record())

    def check_invariants(self) -> None:
        """The indexes agree, and every session is connected, disconnected or a bot's."""
        assert self._client_sessions == Counter(session.user for session in self._by_login.values())
        assert self.online == {session.user for session in self._by_binding.values()}
        for session in self._by_oid.values():
            disconnected = session.binding is None and not session.bot
            assert disconnected == (session.oid in self._disconnected), session
            assert bool(session.bot) == (session.oid in self._bots), session
            assert bool(session.bot) != (session.oid in self._by_login), session
            assert session.binding is None or self._by_binding[session.binding] is session
            assert self._by_user[session.user][session.oid] is session
            session.replies.check_invariants()
            session.events.check_invariants()
