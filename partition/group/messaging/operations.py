"""What partition groups ask of each other: one record for each operation.

A record travels as a MessagePack map with its name in `op`. Fields that a later version adds need defaults,
because parcels are stored until they are confirmed: `read_operation` also reads those of earlier versions.
"""

from __future__ import annotations

from typing import Any, TypeAlias

import msgspec

from connserver.errors import ClientError, WireError
from connserver.limits import BOT_ROLE
from connserver.protocol.records import Record, field, record_reader
from partition.callbacks.effects import Caller
from partition.group.sessions.pending_requests import PendingRequest
from partition.group.sync.grid import Point, View

Binding: TypeAlias = tuple[int, int]
Fields: TypeAlias = dict[str, Any]


class Refusal(Record, omit_defaults=True):
    """A ClientError."""

    error: str
    reason: str
    code: str | None = None
    retry_after_ms: int | None = None
    incident: str | None = None

    @staticmethod
    def of(error: ClientError | None) -> Refusal | None:
        """The form in which an error is sent."""
        if error is None:
            return None
        return Refusal(error.error, error.reason, error.code, error.retry_after_ms, error.incident)


def error_of(refusal: Refusal | None) -> ClientError | None:
    """The error that was sent."""
    if refusal is None:
        return None
    return ClientError(
        refusal.error,
        refusal.reason,
        code=refusal.code,
        retry_after_ms=refusal.retry_after_ms,
        incident=refusal.incident,
    )


class Operation(Record, tag_field="op", omit_defaults=True):
    """The base of all operations."""

    @property
    def called(self) -> str:
        """What it runs: a plugin's method, else its own name."""
        return str(getattr(self, "method", "") or self.__struct_config__.tag)


# --- memberships ----------------------------------------------------------------------------------------


class Join(Operation, tag="room.join", kw_only=True):
    """A session joins a room, or moves its membership to another connection.

    `number`: of this join in its session. `hears`: for a bot, the callback that gets the room's messages.
    `by`: the values by which the room was searched for, `fields`: all that the client has said.
    `search`: the id of the search that has chosen the room, 0 if the client has; `create`: it may be new.
    `present`: rooms of this kind in which the user is; `refused`: those that have not let it in; `left`:
    those that the session has left since the client sent this. `profile`: what the room may know of the user.
    `party`: users for whom the room must have seats, too, each with the session that joins, or 0 for all.
    `continuation`: what waits for the result, or 0.
    """

    room: str
    session: int
    user: int
    name: str
    binding: Binding = field(name="place")
    number: int = 0
    view: View | None = None
    roles: frozenset[str] = frozenset()
    hears: str = ""
    history: int = 0
    by: Fields = field(default_factory=dict)
    fields: Fields = field(default_factory=dict)
    search: int = 0
    create: bool = True
    present: list[str] = field(default_factory=list)
    refused: list[str] = field(default_factory=list)
    left: list[str] = field(default_factory=list)
    profile: Fields = field(default_factory=dict)
    question: PendingRequest | None = None
    party: list[tuple[int, int]] = field(default_factory=list, name="company")
    continuation: int = 0

    @property
    def is_bot(self) -> bool:
        """Whether a plugin controls the session."""
        return BOT_ROLE in self.roles

    @property
    def caller(self) -> Caller:
        """The session as the caller of `on_join`."""
        return Caller(user=self.user, session=self.session, name=self.name, roles=self.roles)


class Joined(Operation, tag="session.joined"):
    """The answer to a join, for the session.

    `inside`: whether it is in the room now. `searched`: a search has chosen the room, so the session does not
    know it yet. `body`: the client's reply. `later`: it says that nothing has run, so it is not kept.
    """

    session: int
    number: int
    room: str
    inside: bool
    binding: Binding
    searched: bool = False
    question: PendingRequest | None = None
    body: bytes = b""
    error: Refusal | None = None
    later: bool = False


class Leave(Operation, tag="room.leave"):
    """A session leaves a room. `number`: of its last join; a later one that is still on its way counts.

    `removed`: a plugin takes it out, so its client is told.
    """

    room: str
    session: int
    number: int = 0
    removed: bool = False
    question: PendingRequest | None = None


class Removed(Operation, tag="room.removed"):
    """A room has ended a membership, as far as no later join counts."""

    room: str
    session: int
    number: int = 0


class Resume(Operation, tag="room.resume", kw_only=True):
    """A session has another connection or other roles. `seq`: the last event that its client has, SINCE_JOIN
    for none since it joined, None if it wants none. `profile`: None if an earlier version has sent this."""

    room: str
    session: int
    user: int
    name: str
    binding: Binding = field(name="place")
    number: int = 0
    view: View | None = None
    roles: frozenset[str] = frozenset()
    profile: Fields | None = None
    seq: int | None = None


class ShowProfile(Operation, tag="room.profile"):
    """The profile of a session's user has changed."""

    room: str
    session: int
    profile: Fields


class Lose(Operation, tag="room.lost"):
    """A session in a room has no connection."""

    room: str
    session: int


class Close(Operation, tag="room.close"):
    """A plugin or an operator closes a room."""

    room: str


class Move(Operation, tag="room.member"):
    """A plugin lets all sessions of a user join or leave a room, or only this `session` if it is not 0.

    `party`, `continuation`: as in Join.
    """

    user: int
    room: str
    join: bool
    fields: Fields = field(default_factory=dict)
    party: list[tuple[int, int]] = field(default_factory=list, name="company")
    continuation: int = 0
    session: int = 0


# --- searches -------------------------------------------------------------------------------------------


class Find(Operation, tag="search.find"):
    """Find a room for a join."""

    search: int
    kind: str
    join: Join


class Report(Operation, tag="room.places"):
    """A room has so many free seats. `answered`: it has received a join from this search."""

    search: int
    kind: str
    room: str
    free: int
    answered: int = 0


# --- what is said in rooms ------------------------------------------------------------------------------


class Send(Operation, tag="room.send"):
    """An event for all members. `bot`: a bot sends it, so bots do not hear it."""

    room: str
    sender: str
    fields: Fields
    bot: bool = False
    question: PendingRequest | None = None


class Who(Operation, tag="room.who"):
    """A page of the members' names."""

    room: str
    after: str = ""
    limit: int = 0
    question: PendingRequest | None = None


class CallRoom(Operation, tag="room.call"):
    """A member calls a method of the room."""

    room: str
    method: str
    arguments: Fields
    caller: Caller
    question: PendingRequest | None = None


class Update(Operation, tag="room.update"):
    """Set a volatile value; None removes it."""

    room: str
    session: int
    name: str
    key: str
    value: Any
    at: Point | None = None


class SetRoomView(Operation, tag="room.look"):
    """Change the circle in which a session of a room receives placed values.

    `is_echo`: that room has set this view itself.
    """

    room: str
    session: int
    view: View | None
    is_echo: bool = False


# --- sessions and users ---------------------------------------------------------------------------------


class SetUserView(Operation, tag="session.look"):
    """Change the view of a user, or else of the user of `session`, in all rooms.

    `source`: the room that has set it and applied it already, or "".
    """

    session: int
    view: View | None
    user: int = 0
    source: str = ""


class KickUser(Operation, tag="session.kick"):
    """A plugin ends the sessions of a user, except one."""

    user: int
    spared: int = 0


class ProfileChanged(Operation, tag="session.profile"):
    """A plugin says that the profile of a user has changed."""

    user: int


class EventsDropped(Operation, tag="session.lacks"):
    """Events for these sessions were dropped on the way to their gateway: they must resume."""

    gateway: int
    sessions: list[int]


class InitialStateSent(Operation, tag="session.welcomed"):
    """A user has received so many bytes by a join or resume."""

    user: int
    size: int


class Answered(Operation, tag="answered"):
    """Another group has replied to a request. The session keeps the reply, but not if it is one of NOT_NOW:
    `later`."""

    question: PendingRequest
    body: bytes
    later: bool = False


class TellUser(Operation, tag="tell"):
    """A direct event for all sessions of a user."""

    user: int
    message: Fields


class ActAsBot(Operation, tag="bot.act"):
    """A plugin's bot joins, leaves, sends or ends."""

    name: str
    plugin: str
    act: str
    room: str
    fields: Fields | None = None
    hears: str = ""


class UpdateAsBot(Operation, tag="bot.update"):
    """A volatile value of a bot."""

    name: str
    plugin: str
    room: str
    key: str
    value: Any
    at: Point | None = None


class Hear(Operation, tag="bot.hear"):
    """A bot gets a message of a room."""

    session: int
    room: str
    sender: str
    seq: int
    fields: Fields


# --- objects --------------------------------------------------------------------------------------------


class CallObject(Operation, tag="call"):
    """`ctx.call`. `continuation`: the id of what waits for the result, 0 for nothing.

    `named`: as in `Call`. Earlier releases ignore it.
    """

    target: int
    method: str
    arguments: Fields
    caller: Caller
    continuation: int
    named: str = ""


class Return(Operation, tag="result"):
    """The result of a call for its continuation.

    Only for HTTP requests: `is_body`, as in `http_results`; `unchanged`: the call has committed nothing.
    """

    continuation: int
    value: Any
    error: Refusal | None = None
    is_body: bool = False
    unchanged: bool = False


class Sweep(Operation, tag="sweep"):
    """`ctx.each`: run a method on all objects of a kind, from a partition on.

    `continuation`: as in CallObject. `objects`, `failed`: those before.
    """

    kind: str
    method: str
    arguments: Fields
    caller: Caller
    continuation: int
    partition: int
    objects: int = 0
    failed: int = 0


class Reversal(Record, omit_defaults=True):
    """An object returns from the fields `present` to `target`, by way of the intermediate state `common`.

    Only fields that differ are in them. None: there is no object. The remaining members are for
    `partition.objects.undo_steps.Expectation`; `timers` names those that the object had in the plan.
    """

    oid: int
    kind: str
    schema: int
    name: str
    present: Fields | None
    common: Fields | None
    target: Fields | None
    context: Fields | None = None
    counters: tuple[str, ...] = ()
    timers: tuple[str, ...] = ()
    has_timer: bool = False


class Undo(Operation, tag="undo"):
    """An operator's undo, on its way from object to object.

    On the way there, each object gives back what it has and should not (`present` to `common`). If all have
    done that, then on the way back each gets what it lacks. If one refuses, the others get theirs again.
    `record`: the object that gets the result. `at`: the next one; `phase`: TAKE, GIVE or RETURN.
    """

    action: bytes
    record: int
    reversals: list[Reversal]
    at: int = 0
    phase: int = 0
    problem: str = ""
    operator: str = ""


class Undone(Operation, tag="undo.done"):
    """The result of an undo. `problem`: why it was refused, or what could not be given back."""

    record: int
    is_refused: bool
    problem: str


class EraseUser(Operation, tag="erase"):
    """`ctx.erase_user`: begin the erasure of a user."""

    name: str


class EraseEvents(Operation, tag="erase.events"):
    """Remove a user's events from the rooms of a group, from the id `first` on. `record`: of the erasure."""

    record: int
    name: str
    first: int


class EventsErased(Operation, tag="erase.events.done"):
    """The answer to EraseEvents. `following`: where to continue; None after the last group."""

    record: int
    following: int | None


class Wake(Operation, tag="archive.wake"):
    """Changes nothing. But that it was received is stored, so the group's archiver connects."""


Known: TypeAlias = (
    Join | Joined | Leave | Removed | Resume | Lose | Close | Move | Find | Report
    | Send | Who | CallRoom | Update | SetRoomView | SetUserView | EventsDropped
    | InitialStateSent | Answered | TellUser
    | KickUser | ProfileChanged | ShowProfile | ActAsBot | UpdateAsBot | Hear | CallObject | Return | Sweep
    | Wake | Undo | Undone | EraseUser | EraseEvents | EventsErased
)  # fmt: skip


_read = record_reader(Known)


def read_operation(body: bytes) -> Operation:
    """The operation in a parcel; WireError if there is none."""
    try:
        operation: Operation = _read(body)
        return operation
    except WireError:
        legacy = _legacy(body)
        if legacy is None:
            raise
        return legacy


# --- parcels that earlier versions have stored ----------------------------------------------------------


def _legacy(body: bytes) -> Operation | None:
    """The operation in a parcel of 2b6767f or before whose form has changed since."""
    stored: Any = msgspec.msgpack.decode(body)
    op = stored.get("op") if isinstance(stored, dict) else None
    try:
        if op == "room.end":
            return Leave(stored["room"], stored["session"])
        if op in ("room.enter", "room.find"):
            fields = {**stored["sessions"][0], **stored, "op": "room.join", "number": 0}
            return msgspec.convert({**fields, "present": stored.get("present") or []}, Join)
        if op == "room.entered":
            (session, place, _), refused = stored["sessions"][0], stored["error"] is not None
            question = msgspec.convert(stored["question"], PendingRequest | None)
            error = msgspec.convert(stored["error"], Refusal | None)
            return Joined(session, 0, stored["room"], not refused, tuple(place), False, question, b"", error)
    except (KeyError, IndexError, TypeError, ValueError, msgspec.ValidationError):
        pass
    return None
