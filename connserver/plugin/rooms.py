"""Rooms with state and game logic: `RoomObject`, its shared fields, and the decorators for its methods.

A room object is stored like any other object, in its room's partition. Fields declared with `shared` are
synchronized to the members' clients.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeVar, cast

from connserver.plugin.declarations import ClientOptions, as_names, checked_callback
from connserver.plugin.source_lines import SourceLine, caller
from connserver.protocol.model import is_name
from connserver.protocol.objects import Object
from connserver.protocol.references import Ref

if TYPE_CHECKING:
    from connserver.plugin.context import Context

F = TypeVar("F", bound=Callable[..., Any])

RESERVED_PREFIXES: Final = frozenset({"cs", "room", "session"})
"""The prefixes of the built-in methods, which plugins cannot use for their own names or methods."""

DECLARED: Final = "_connserver_declared"
"""The function attribute in which `method` and `every` store their declaration."""

MAX_STEP_HZ: Final = 120

_IS_ID_KEY = re.compile("u[0-9a-f]{16}").fullmatch


@dataclass(frozen=True, slots=True)
class Member:
    """A user in a room. A user with several sessions in the room is still one member.

    * `name`: the login name.
    * `key`: the member's key in the room's dicts, as in `self.pawns[member.key]`. Each client knows its own
      key. It is the login name if that contains only letters, digits, `_`, `.` and `-`; otherwise it is
      derived from the user's ID.
    * `user`: a reference to the user object.
    * `online`: whether a client is connected.
    * `is_bot`: whether the member is a `Bot`.
    * `roles`: the roles of the user's sessions in this room.
    * `profile`: what the `@plugin.profile` handlers have returned.

    Example:

        @plugin.room("team")
        class Team(RoomObject):
            points: dict[str, int] = shared({})

            def on_join(self, ctx: Context, member: Member) -> None:
                self.points[member.key] = 0
                ctx.room().send(text=f"{member.name} is here")
    """

    name: str
    key: str
    user: Ref[Object]
    online: bool = True
    is_bot: bool = False
    roles: frozenset[str] = frozenset()
    profile: Mapping[str, Any] = field(default_factory=dict, compare=False)


def member_key(name: str, user: int) -> str:
    """Return a user's key in the dicts of a room: the login name if it is a valid key, or else "u" and the
    ID.

    Login names that look like the second form also get it, so two users never share a key.
    """
    return name if is_name(name) and not _IS_ID_KEY(name) else f"u{user:016x}"


@dataclass(frozen=True, slots=True)
class Shared:
    """The marker that `shared(…)` leaves in the class body."""

    default: Any
    fast: bool = False
    owner: bool = False
    roles: frozenset[str] = frozenset()
    at: tuple[str, str] | None = None
    deadline: bool = False
    rewind_s: float = 0.0
    seen_by: str = ""
    teams: bool = False
    is_inherited: bool = False

    @property
    def is_by_entry(self) -> bool:
        """Whether each entry has its own audience."""
        return self.owner or bool(self.seen_by)


def shared[T](
    default: T,
    *,
    fast: bool = False,
    owner: bool = False,
    seen_by: str = "",
    teams: bool = False,
    roles: Iterable[str] = (),
    at: tuple[str, str] | None = None,
    deadline: bool = False,
    rewind_s: float = 0.0,
) -> T:
    """Declare a field that is synchronized to clients: `gems: list[Cell] = shared([])`.

    Clients receive its value, and then each committed change. The field's class decides
    [who receives it](../concepts.md#choosing-how-to-sync-state). The options are for rooms.

    * `fast`: for a dict that [changes many times a second](../realtime.md#fast-and-transient-fields). Changes
      are sent at the room's `send_hz`, and a failover can roll them back by up to half a second.
    * `owner`: the field is a dict, and each entry goes only to the member or team that its key names.
    * `seen_by`: for a dict of records, the property that holds each entry's
      [audience](../teams.md#audiences).
    * `teams`: the field is a dict from member keys to their [teams](../teams.md#teams), such as `"#red"`.
    * `roles`: only members with one of these roles see the field.
    * `at`: for fast fields, the names of each entry's x and y. `ctx.view` filters by them.
    * `deadline`: the field holds Unix seconds or a `datetime`, or a dict or list of such times. Cluster
      downtime is added to the times that had not yet passed, and to the room's timers. A `datetime` without a
      time zone counts as UTC.
    * `rewind_s`: for fast fields, how many seconds of history to keep for `ctx.rewind`, up to 2.

    Example:

        @plugin.room("poker")
        class Poker(RoomObject):
            pot: int = shared(0)
            cards: dict[str, list[str]] = shared({}, owner=True)

            def on_join(self, ctx: Context, member: Member) -> None:
                self.cards[member.key] = ctx.random.sample(["ace", "king", "queen", "jack"], 2)
                self.pot += 5
    """
    marker = Shared(
        default=default,
        fast=fast,
        owner=owner,
        seen_by=seen_by,
        teams=teams,
        roles=frozenset(as_names(roles)),
        at=at,
        deadline=deadline,
        rewind_s=rewind_s,
    )
    return cast(T, marker)


class RoomObject(Object):
    """The base class of rooms with state and game logic. Subclass it and apply `@plugin.room`.

    The room is authoritative: its methods decide who may join and what is sent, and clients cannot send
    messages or set volatile values in it directly. In its methods, `ctx.room()` returns the room itself.

    Override the `on_…` handlers that you need. No other method name may start with `on_`, unless it has
    `@method` or `@every`.

    Example:

        @plugin.room("race", members=(1, 4))
        class Race(RoomObject):
            steps: dict[str, int] = shared({})

            def on_join(self, ctx: Context, member: Member) -> None:
                self.steps[member.key] = 0

            @method("race.run")
            def run(self, ctx: Context, member: Member) -> None:
                self.steps[member.key] += 1

            @every(hz=1)
            def check(self, ctx: Context) -> None:
                if max(self.steps.values()) >= 100:
                    ctx.room().close()
    """

    DOWNTIME_FIELD: ClassVar[str] = ""
    """The name of a `float` field to which the server adds the seconds of each outage. The room's timers then
    pause during an outage, as with `shared(deadline=True)`."""

    def on_create(self, ctx: Context) -> None:
        """Called when the room is created. The matchmaking fields (`by`) are already set.

        It can reject the first user like `on_join`, and the room is then not created.
        """

    def on_join(self, ctx: Context, member: Member) -> None:
        """Called when a user joins. Raise `Refused` to reject the user.

        Additional parameters receive the fields of the join request. It is an
        [access check](plugins.md#access-checks).
        """

    def on_start(self, ctx: Context) -> None:
        """Called when the room starts, by the rules of `@plugin.room` or by `Room.start`."""

    def on_watch(self, ctx: Context, member: Member) -> None:
        """Called when a spectator joins. Raise `Refused` to reject the spectator.

        A room accepts [spectators](../rooms.md#spectators) only if its class overrides this method. For a
        member, `watch=True` is an ordinary join. Spectators take no seat, are not listed as members, and
        cannot call the room's methods. Parameters and the result are as in `on_join`.
        """

    def on_lost(self, ctx: Context, member: Member) -> None:
        """Called when a member's last connection drops.

        The user remains a member until the session expires or, if the room has not started, until another
        user takes the seat.
        """

    def on_back(self, ctx: Context, member: Member) -> None:
        """Called when a disconnected member reconnects."""

    def on_profile(self, ctx: Context, member: Member) -> None:
        """Called when a member's `profile` changes."""

    def on_leave(self, ctx: Context, member: Member) -> None:
        """Called when a member leaves or is removed, or when the member's last session ends."""

    def on_end(self, ctx: Context) -> None:
        """Called before the room object is deleted: the room was closed, or no member returned in time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClassMethodDeclaration(ClientOptions):
    """A method of a room or another kind that clients call: `@method`."""

    fast: bool
    step_hz: float = 0.0
    target: str | Callable[..., Any] = ""
    create: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class RoomTick:
    """A tick handler of a room object: `@every`."""

    period_s: float


def method(
    name: str,
    *,
    roles: Iterable[str] = (),
    rate_hz: float = 0.0,
    fast: bool = False,
    guard: str = "",
    gated: bool = True,
    payment: bool = False,
    step_hz: float = 0.0,
    target: str | Callable[..., Any] = "",
    create: bool = False,
) -> Callable[[F], F]:
    """Declare a method of a room, an avatar or any other kind that clients can call.

    In a room it is `def steer(self, ctx, member, dx: int)`, and the client names the room in `room`.
    In [other kinds](objects.md) it is `def bid(self, ctx, caller: Player, gold: int)`, and the client names
    the object in a field that is called like the kind. In every class, the optional
    [`caller`](objects.md#the-caller) borrows the player who calls.

    * `roles`, `rate_hz`, `guard`, `gated`, `payment`: as in `@plugin.method`.
    * `target`: another name for the object's field, or a function that returns the object's name or `Ref`,
      such as `lambda ctx, me: me.clan`. It runs on the caller, and can take arguments of the call.
    * `create`: a named object is created if it is missing. Rooms and avatars have neither this nor `target`.
    * `fast`: for frequent [inputs](realtime.md#inputs), which clients send with `room.input`. They get no
      reply, and can be lost.
    * `step_hz`: the rate of a fast method whose inputs are
      [fixed steps](../realtime.md#client-side-prediction), at most 120. The inputs pass a
      [jitter buffer](realtime.md#the-jitter-buffer). A room can have one such method, and needs a tick of at
      least `step_hz` / 6.5 Hz.

    Example:

        @plugin.room("piano")
        class Piano(RoomObject):
            notes: list[int] = shared([])

            @method("piano.play", rate_hz=10)
            def play(self, ctx: Context, member: Member, note: int) -> None:
                self.notes.append(note)
    """
    source = caller()
    check_method_name(name, source)
    if rate_hz < 0:
        source.refuse(f"method {name}: `rate_hz` must not be negative")
    if step_hz and not (fast and 0 < step_hz <= MAX_STEP_HZ):
        source.refuse(
            f"method {name}: `step_hz` needs fast=True, and must be above 0 and at most {MAX_STEP_HZ}"
        )
    if fast and payment:
        source.refuse(f"method {name}: an input can be lost, so it cannot be a payment; omit fast=True")
    if isinstance(target, type) or not (isinstance(target, str) or callable(target)):
        source.refuse(f"method {name}: `target` must be the name of an argument, or a function (ctx, me, …)")
    declared = ClassMethodDeclaration(
        name=name,
        roles=frozenset(as_names(roles)),
        rate_hz=float(rate_hz),
        fast=fast,
        guard=guard,
        gated=gated,
        payment=payment,
        step_hz=float(step_hz),
        target=target,
        create=create,
    )

    def declare(function: F) -> F:
        setattr(checked_callback(function, name), DECLARED, declared)
        return function

    return declare


def every(*, hz: float) -> Callable[[F], F]:
    """Declare a `RoomObject` method as a tick handler that runs `hz` times a second.

    The signature is `def tick(self, ctx)`. Ticks run only while the room has members. Each room ticks in its
    own transaction.

    Example:

        @plugin.room("sky")
        class Sky(RoomObject):
            clouds: dict[str, float] = shared({"small": 0.0, "large": 50.0}, fast=True)

            @every(hz=20)
            def drift(self, ctx: Context) -> None:
                for name in self.clouds:
                    self.clouds[name] += 3 * ctx.dt
    """
    source = caller()
    if not 0 < hz <= 1000:
        source.refuse(f"every: `hz` must be above 0 and at most 1000, not {hz}")

    def declare(function: F) -> F:
        setattr(checked_callback(function, "every"), DECLARED, RoomTick(period_s=1.0 / hz))
        return function

    return declare


def check_method_name(name: str, source: SourceLine) -> None:
    """Raise `PluginLoadError` unless this is a valid name for a method that clients call."""
    if callable(name):
        source.refuse('a method needs a name for clients to call; add ("topic.action") to its decorator')
    if not is_name(name) or "." not in name or name.split(".")[0] in RESERVED_PREFIXES:
        source.refuse(
            f"{name!r} is not a valid method name: write 'topic.action', with a topic other than "
            f"{', '.join(sorted(RESERVED_PREFIXES))}"
        )
