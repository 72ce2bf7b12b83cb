"""The session's side of room membership. `partition.features.rooms` is the room's side.

A join is *searching* until a room is found for it. The session counts as *in* a room from the moment it asks
to join, although the room may still refuse. Joins are numbered, so both sides agree on which of several joins
and leaves is the latest, even if they take different routes.

A user runs only one search per set of criteria at a time, however many clicks or browser tabs there are.
Further joins queue behind it, and find the same room.
"""

from __future__ import annotations

import msgspec

from connserver.errors import ClientError
from connserver.limits import MATCHES_PER_USER, ROOM_NAME_CHARS
from connserver.protocol.model import Message
from connserver.protocol.names import composed
from connserver.protocol.watch_rooms import is_watch_room, room_id
from partition.declared.plugin_table import RoomKind
from partition.features.dispatcher import GroupOutcomes
from partition.features.rooms.members import REMOVED
from partition.features.rooms.room import NOT_CONNECTED
from partition.features.rooms.search import continue_search, has_generated_name, search_id
from partition.features.sessions.auth.access import refusal_of
from partition.features.sessions.profiles import Profiles
from partition.features.sessions.room_resumes import LeftReason, RoomResumes
from partition.features.sessions.session import PendingSearch, Session, caller_of_session
from partition.features.sessions.session_registry import SessionRegistry
from partition.kernel.call_routing import CallRouter
from partition.kernel.handlers.methods import Method
from partition.messages.operations import (
    CallRoom,
    Join,
    Joined,
    Leave,
    Lose,
    Move,
    Refusal,
    Return,
    error_of,
)
from partition.messages.pending_requests import PendingRequest
from partition.messages.world_operations import SyncAvatar

MAX_QUEUED_JOINS = 8
"""The maximum number of joins that queue behind one search."""

BEFORE_ALL_JOINS = -1
"""The number of a `Leave` that ends no membership."""


class Memberships:
    """Sends joins, leaves and calls to the rooms' groups, and records their answers."""

    def __init__(
        self,
        sessions: SessionRegistry,
        profiles: Profiles,
        outcomes: GroupOutcomes,
        router: CallRouter,
        left_reason: LeftReason,
    ) -> None:
        self.resumes = RoomResumes(sessions, profiles, outcomes, router, left_reason)
        self._sessions = sessions
        self._profiles = profiles
        self._outcomes = outcomes
        self._router = router
        router.handle(Joined, self._on_joined)
        router.handle(Move, self._on_move)

    # --- joins ---

    def join(
        self,
        session: Session,
        room: str,
        request: PendingRequest | None,
        fields: Message,
        *,
        history: int = 0,
        hears: str = "",
        party: list[tuple[int, int]] | None = None,
        continuation: int = 0,
    ) -> None:
        """Join a room, or find one of a kind. Raises ClientError if the matchmaking criteria are invalid.

        `fields` are the join's arguments for the plugin. For `party` and `continuation`, see `Join`.
        """
        if room.partition(":")[0] in self._outcomes.plugins.worlds:
            raise ClientError(
                "forbidden",
                f"{room} belongs to a world, which clients must join themselves, by the world's name",
            )
        kind = self._outcomes.plugins.room_kind(room)
        fields = kind.without_default_watch(fields)
        is_search = kind.declared.max_members is not None and ":" not in room
        if is_search and kind.is_spectator_join(fields):
            raise ClientError(
                "bad_argument", f"room.join: `watch` needs the name of a room, as in {room}:k3f9"
            )
        if kind.declared.max_members is not None and not kind.is_spectator_join(fields):
            self._limit_matches(session, room, kind)
        # Neither a client that rejoins a finished match by name, nor a late bot, may create it again.
        is_generated = has_generated_name(room) and kind.declared.max_members is not None
        if request is None:
            may_create = not (session.bot and is_generated)
        else:
            may_create = is_search or (kind.declared.create and not is_generated)
        join = Join(
            room=room,
            session=session.oid,
            user=session.user,
            name=session.name,
            binding=session.binding or NOT_CONNECTED,
            view=session.view,
            roles=caller_of_session(session).roles,
            hears=hears,
            history=history,
            by=_criteria(kind, fields),
            fields=fields,
            profile=self._profiles.of(session) if self._profiles.is_needed_in(room) else {},
            question=request,
            create=may_create,
            party=party or [],
            continuation=continuation,
            has_siblings=request is None and len(self._sessions.of_user(session.user)) > 1,
        )
        self._outcomes.replies.mark_pending(request)
        if not is_search:
            number = self._sessions.begin_join(session, room, hears)
            self._router.send(room_id(room), msgspec.structs.replace(join, number=number))
        else:
            search = search_id(kind.name, [join.by.get(criterion.name) for criterion in kind.by])
            self._search(session, msgspec.structs.replace(join, search=search))

    def _limit_matches(self, session: Session, room: str, kind: RoomKind) -> None:
        """ClientError if the user already keeps too many rooms of this kind ticking."""
        sessions = self._sessions.of_user(session.user)
        prefix = f"{kind.name}:"
        rooms = {name for other in sessions for name in other.rooms if name.startswith(prefix)}
        searches = sum(search.kind == kind.name for other in sessions for search in other.searches.values())
        if room in rooms or len(rooms) + searches < MATCHES_PER_USER:
            return
        tasks = self._outcomes.plugins.periodic_tasks.values()
        has_ticks = any(kind.kind in task.kinds for task in tasks)
        if has_ticks:
            reason = f"this user is in {MATCHES_PER_USER} rooms of the kind {kind.name}: leave one first"
            raise ClientError("conflict", reason)

    def _search(self, session: Session, join: Join) -> None:
        """Start a search, or queue the join if the user already has the same search running."""
        for other in self._sessions.of_user(session.user):
            for search in other.searches.values():
                if search.search == join.search and len(search.behind) < MAX_QUEUED_JOINS:
                    self._sessions.queue_behind(other, search, join)
                    return
        number = self._sessions.begin_search(session, join)
        rooms = {room for other in self._sessions.of_user(session.user) for room in other.rooms}
        present = sorted(room for room in rooms if room.startswith(f"{join.room}:"))
        join = msgspec.structs.replace(join, number=number, present=present)
        continue_search(self._router, join, via=self.resumes.take_replaying(session, join.room))

    def _start_queued(self, search: PendingSearch, without: int = 0) -> None:
        """Start the joins that were queued behind a finished search, except those of the session
        `without`.
        """
        for join in search.behind:
            session = self._sessions.get(join.session)
            if session is not None and session.oid != without:
                binding = session.binding or NOT_CONNECTED
                self._search(session, msgspec.structs.replace(join, binding=binding))
            else:
                self._return(join.continuation, _left(join.room))

    def _refuse_left(self, request: PendingRequest | None, room: str) -> None:
        """Refuse a join that the client has canceled by leaving."""
        if request is not None:
            self._outcomes.replies.reply(request, {}, _left(room), durable=True)

    def _return(self, continuation: int, error: ClientError) -> None:
        """Report a failed join to the plugin's continuation, if there is one."""
        if continuation:
            self._router.send(continuation, Return(continuation, None, Refusal.of(error)))

    def _on_joined(self, joined: Joined) -> None:
        """Handle a room's answer to a join."""
        room = joined.room
        session = self._sessions.get(joined.session)
        search = None
        if session is not None and joined.searched:
            search = session.searches.get(joined.number)
        is_canceled = joined.searched and (search is None or room in search.left)
        if joined.inside and is_canceled:
            self._undo_canceled_search(session, search, joined)
            return
        if session is not None and search is not None:
            self._sessions.end_search(session, joined.number, room if joined.inside else "")
        resent = None
        if joined.question is not None:
            if joined.inside and session is not None:
                resent = self._outcomes.replies.take_resent(joined.question)
            is_sent = True
            if joined.searched:
                is_sent = self.resumes.answer_through_room(session, joined, joined.question)
            self._outcomes.replies.keep(joined.question, joined.body, is_sent=is_sent, later=joined.later)
        has_left = session is None or room not in session.rooms
        if joined.inside and joined.has_waited and has_left:
            # The join has waited in the room's group, for example for a loan, and the leave has overtaken it.
            self._router.send(room_id(room), Leave(room, joined.session, joined.number, removed=True))
        elif session is not None:
            self._record_answer(session, search, joined)
        if session is not None and joined.question is not None and resent is not None:
            request = msgspec.structs.replace(joined.question, source=resent)
            self.resumes.repeat_join_reply(session, joined.body, room, request)

    def _undo_canceled_search(
        self, session: Session | None, search: PendingSearch | None, joined: Joined
    ) -> None:
        """Leave the room that a search has found, because the session has ended or left meanwhile."""
        has_other_join = False
        if session is not None:
            has_other_join = self._sessions.merge_join(session, joined.room, joined.number)
        if not has_other_join:
            # The client has received the room's state, so it must be told that it is out again.
            leave = Leave(joined.room, joined.session, joined.number, removed=True)
            self._router.send(room_id(joined.room), leave)
        self._refuse_left(joined.question, joined.room)
        if session is not None and search is not None:
            self._sessions.end_search(session, joined.number)
            self._start_queued(search)

    def _record_answer(self, session: Session, search: PendingSearch | None, joined: Joined) -> None:
        room = joined.room
        if joined.inside and joined.question is not None and joined.binding != session.binding:
            self.resumes.await_join(session, room)
        if not joined.inside:
            if session.rooms.get(room) == joined.number:  # unless it has sent another join since
                self._sessions.leave_room(session, room)
            error = error_of(joined.error)
            if error is not None and joined.question is None:
                self._report_unheard(session, error)
        elif search is not None or joined.has_waited:
            self._sync_binding(session, room, joined)
            self._profiles.send_readings(session, [room])
        elif not joined.number:  # a stored join can lack its number
            session.rooms.setdefault(room, 0)
        if joined.inside or room not in session.rooms:
            self.resumes.follow_join(session, room, is_refused=not joined.inside)
        if search is not None:
            self._start_queued(search)
        self._sessions.end_if_idle_bot(session)

    def _sync_binding(self, session: Session, room: str, joined: Joined) -> None:
        """Tell a room if the session disconnected or changed connections during the search."""
        if session.binding is None and not session.bot:
            self.report_loss(session, room)
        elif (session.binding or NOT_CONNECTED) != joined.binding:
            self.resumes.catch_up(session, room)

    def _report_unheard(self, session: Session, error: ClientError) -> None:
        """Report the failure of a plugin-initiated join that has no continuation."""
        caller = caller_of_session(session)
        self._outcomes.dispatcher.report_unheard("room.join", session.user, caller, error)

    # --- leaves ---

    def give_up(self, session: Session, room: str, request: PendingRequest) -> None:
        """Leave at a client's request, together with the user's disconnected sessions.

        After a page reload, the former page's session would otherwise hold the seat until it expires.
        """
        is_searching = _is_searching(session, room)
        own_room = room if room in session.rooms or is_searching else _newest_of_kind(session, room)
        has_freed = False
        if not is_watch_room(room):  # a watch holds no seat
            # The others go first, so that the room sees a member who leaves by choice, and none who is lost.
            for other in self._sessions.abandoned_by(session.user):
                has_freed |= self._cancel_searches(other, room)
                name = own_room or _newest_of_kind(other, room) or room
                if name in other.rooms:
                    self.leave(other, name, removed=True)
                    has_freed = True
        # A join that was queued behind a canceled search has begun its own by now.
        is_searching = _is_searching(session, room)
        if has_freed and not (own_room or is_searching):
            self._outcomes.replies.reply(request, {}, durable=True)
        else:
            self.leave(session, room, request)

    def leave(
        self, session: Session, room: str, request: PendingRequest | None = None, *, removed: bool = False
    ) -> None:
        """Leave a room, even one that has not answered the join yet. Raises ClientError if there is none.

        `removed` means that a plugin is removing the session, so its client is notified.
        """
        if room not in session.rooms:
            if self._cancel_searches(session, room):
                if request is not None:
                    self._outcomes.replies.reply(request, {}, durable=True)
                return
            # The client may have left by kind, before it learned which room its search had found.
            removed = True
            found = _newest_of_kind(session, room)
            if not found:
                raise ClientError("not_found", f"not a member of {room}")
            room = found
        self._outcomes.replies.mark_pending(request)
        number = self._sessions.leave_room(session, room)
        if not self._notify_world(session, room):
            if removed:
                self.resumes.expect_removal(session, room, number)
            self._router.send(
                room_id(room),
                Leave(room=room, session=session.oid, number=number, removed=removed, question=request),
            )
        elif request is not None:
            session.left_world = room
            self._outcomes.replies.reply(request, {}, durable=True)
        else:
            self._sessions.send(session, {"msg": "room.left", "room": room, "reason": REMOVED})

    def is_remote_room(self, name: str) -> bool:
        """Whether a name from a client is that of a room in another group, and no world or search."""
        plugins = self._outcomes.plugins
        if len(name) > ROOM_NAME_CHARS or name in plugins.worlds:
            return False
        is_search = ":" not in name and plugins.room_kind(name).declared.max_members is not None
        return not is_search and not self._router.is_local(room_id(composed(name)))

    def repeat_leave_reply(self, name: str, request: PendingRequest) -> None:
        """Have the room's group answer the duplicate of a successful leave, behind the room's last events.

        Those events may not have reached the gateway yet. If the cached reply overtook them, the client would
        take them for a new membership, which no `room.left` would end.
        """
        room = composed(name)
        self._router.send(room_id(room), Leave(room, request.session, BEFORE_ALL_JOINS, question=request))

    def _notify_world(self, session: Session, room: str) -> bool:
        """If a room is a world, have the avatar's home check the user's sessions. Returns whether it is
        one.
        """
        is_world = room in self._outcomes.plugins.worlds
        if is_world:
            self._router.send(session.user, SyncAvatar(session.user, room))
        return is_world

    def _cancel_searches(self, session: Session, kind: str) -> bool:
        """Cancel the session's searches for a kind of room. Return whether there were any."""
        searches = [search for search in session.searches.values() if search.kind == kind]
        for search in searches:
            self._sessions.end_search(session, search.number)
            for join in search.behind:
                if join.session == session.oid:
                    self._refuse_left(join.question, kind)
            self._start_queued(search, without=session.oid)
        return bool(searches)

    def end(self, session: Session) -> None:
        """Remove an ending session from all its rooms and searches."""
        for room, number in sorted(session.rooms.items()):
            if not self._notify_world(session, room):
                self._router.send(room_id(room), Leave(room, session.oid, number))
        searches, session.searches = session.searches, {}
        for search in searches.values():
            self._start_queued(search, without=session.oid)

    # --- connections ---

    def report_loss(self, session: Session, room: str) -> None:
        """Tell a room that a session has no connection."""
        if not self._notify_world(session, room):
            self._router.send(room_id(room), Lose(room, session.oid))

    def lose_all(self, session: Session) -> None:
        """Report a session's disconnect to all rooms that track presence."""
        for room in self.rooms_tracking_presence(session):
            self.report_loss(session, room)

    def rooms_tracking_presence(self, session: Session) -> list[str]:
        """Return the session's rooms that track whether it is connected: worlds and those with an object."""
        kind_of = self._outcomes.plugins.room_kind
        worlds = self._outcomes.plugins.worlds
        return sorted(room for room in session.rooms if kind_of(room).kind is not None or room in worlds)

    # --- calls ---

    def call(
        self, session: Session, room: str, request: PendingRequest, message: Message, method: Method
    ) -> None:
        """Call a room method. A fast method is acknowledged immediately, without waiting for its result."""
        caller = caller_of_session(session)
        refusal = refusal_of(self._outcomes, method, caller, self._outcomes.now)
        if refusal is not None:
            raise refusal
        arguments = {name: value for name, value in message.items() if name not in ("msg", "id", "room")}
        if method.fast:
            method.signature.bind(arguments)
            call = CallRoom(room, method.name, arguments, caller)
            self._router.send_volatile(room_id(room), call)
            self._outcomes.replies.received(request)
            return
        self._outcomes.replies.mark_pending(request)
        self._router.send(
            room_id(room),
            CallRoom(room=room, method=method.name, arguments=arguments, caller=caller, question=request),
        )

    # --- joins and leaves requested by plugins ---

    def _on_move(self, move: Move) -> None:
        sessions = [session for session in self._sessions.of_user(move.user) if not session.bot]
        if move.join:
            chosen = [session for session in sessions if session.oid == move.session]
            self._join_all(chosen or sessions, move)
            return
        for session in sessions:
            if move.room in session.rooms:
                self.leave(session, move.room, removed=True)

    def _join_all(self, sessions: list[Session], move: Move) -> None:
        """Join these sessions of a user. The first one carries the party and the continuation."""
        party = move.party
        continuation = move.continuation
        for session in sorted(sessions, key=lambda other: other.binding is None):
            if session.may_join(move.room):
                try:
                    self.join(session, move.room, None, move.fields, party=party, continuation=continuation)
                    party = []
                    continuation = 0
                except ClientError as error:
                    if continuation:
                        self._return(continuation, error)
                        return
                    self._report_unheard(session, error)
        self._return(continuation, ClientError("refused", "the user has no session", code="offline"))


def _is_searching(session: Session, kind: str) -> bool:
    return any(search.kind == kind for search in session.searches.values())


def _newest_of_kind(session: Session, kind: str) -> str:
    """Return the room of a kind that a session has joined last, or ""."""
    rooms = [name for name in session.rooms if name.startswith(f"{kind}:")]
    return max(rooms, key=session.rooms.__getitem__, default="")


def _left(room: str) -> ClientError:
    return ClientError("refused", f"the session has left {room} since it sent this", code="left")


def _criteria(kind: RoomKind, fields: Message) -> Message:
    """Return the matchmaking criteria: the join's values, or else the class's defaults."""
    values: Message = {}
    for criterion in kind.by:
        if criterion.name in fields:
            try:
                values[criterion.name] = criterion.convert(fields[criterion.name])
            except ValueError as error:
                raise ClientError(
                    "bad_argument", f"room.join: argument `{criterion.name}`: {error}"
                ) from None
        elif not criterion.required:
            values[criterion.name] = criterion.default
    return values
