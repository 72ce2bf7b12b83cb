"""Rooms with state and game logic: `RoomObject`, its shared fields, and the decorators for its methods.

A room object is stored like any other object, in its room's partition. Fields declared with `shared` are
synchronized to the members' clients.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from difflib import get_close_matches
from math import inf
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

from connserver.limits import MAX_SEND_HZ
from connserver.plugin.source_lines import SourceLine, caller, plain, source_of, texts
from connserver.protocol.model import is_name
from connserver.protocol.objects import Object
from connserver.protocol.references import Ref

if TYPE_CHECKING:
    from connserver.plugin.context import Context

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

HOOKS: Final = (
    "on_create", "on_join", "on_watch", "on_start", "on_lost", "on_back", "on_profile", "on_leave", "on_end",
)  # fmt: skip
"""Methods of a RoomObject that the server calls."""

LATER_HOOKS: Final = frozenset({"on_watch", "on_end"})
"""Those that were added later. Earlier plugins can have fields, and methods for clients, of these names."""

OWN_PREFIXES: Final = frozenset({"cs", "room", "session"})
"""Topics of the built-in methods: names of plugins and of their methods cannot begin with them."""

DECLARED: Final = "_connserver_declared"
"""The attribute in which `method` and `every` leave their declaration on a function."""

MAX_STEP_HZ: Final = 120
MAX_STEPS_PER_TICK: Final = 6.5
"""The steps of one tick must leave room in a member's queue of inputs."""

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
    * `profile`: the data returned by the `@plugin.profile` handlers, such as a display name.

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
    """The key of a user in the maps of a room. Different users have different keys."""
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


def shared(
    default: T,
    *,
    fast: bool = False,
    owner: bool = False,
    roles: Iterable[str] = (),
    at: tuple[str, str] | None = None,
    deadline: bool = False,
    rewind_s: float = 0.0,
) -> T:
    """Declare a field that is synchronized to clients: `gems: list[Cell] = shared([])`.

    A shared field of a room object is sent to every member; a shared field of a user object is sent to that
    user's own clients. Clients receive the full value once, and then each change after it is committed.

    * `fast`: for values that change many times a second, such as positions. The field must be a dict, such as
      `dict[str, Pawn]`. Changes are sent at the room's `send_hz` and, as with `transient` fields, are not
      committed individually: after a failover the values are up to half a second old.
      Changes made in lifecycle handlers such as `on_join` are committed immediately, so the entries stay
      consistent with the membership.
    * `owner`: the field is a dict, and each member sees only the entry under their own key.
    * `roles`: only members with one of these roles see the field.
    * `at`: for fast fields, the names of the x and y coordinates in each entry. Members with a view
      (`ctx.view`) see only the entries inside it.
    * `deadline`: the field of a room holds a time in Unix seconds, or a dict or list of such times. Cluster
      downtime, such as a restart or crash, is added to the times that had not yet passed, and to the room's
      timers.
    * `rewind_s`: for fast fields, how many seconds of published states to keep for lag compensation
      (`ctx.rewind`), up to 2.

    Example:

        @plugin.room("poker")
        class Poker(RoomObject):
            pot: int = shared(0)
            cards: dict[str, list[str]] = shared({}, owner=True)

            def on_join(self, ctx: Context, member: Member) -> None:
                self.cards[member.key] = ctx.random.sample(["ace", "king", "queen", "jack"], 2)
                self.pot += 5
    """
    return cast(T, Shared(default, fast, owner, frozenset(texts(roles)), at, deadline, rewind_s))


class RoomObject(Object):
    """The base class of rooms with state and game logic. Subclass it and apply `@plugin.room`.

    The room is authoritative: its methods decide who may join and what is sent, and clients cannot send
    messages or set volatile values in it directly. Each method runs as a transaction on the room object, and
    `ctx.room()` returns the room itself.

    The server calls the `on_…` lifecycle handlers; override the ones you need. No other method name may start
    with `on_`, unless the method is decorated with `@method` or `@every`.

    Any method with the signature `(self, ctx, …)` can be the target of a timer, `ctx.call` or `then`, without
    a decorator: `ctx.timer("bell").set(self.ring, after_s=3)`. From outside the room, use
    `ctx.call(room, Race.ring)`, where `room` is `ctx.objects.named(Race, "race")`.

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

    def on_create(self, ctx: Context) -> None:
        """Called when the room is created. The matchmaking fields (`by`) are already set."""

    def on_join(self, ctx: Context, member: Member) -> None:
        """Called when a user joins. Raise `Refused` to reject the user.

        Additional parameters are filled from the fields of the client's join request.
        """

    def on_start(self, ctx: Context) -> None:
        """Called when the start conditions of `@plugin.room` are met, and on every `ctx.room().start()`."""

    def on_watch(self, ctx: Context, member: Member) -> None:
        """Called when a spectator joins. Raise `Refused` to reject the spectator.

        A room accepts spectators only if its class overrides this method. A client spectates by joining with
        the room's name and `watch=True`. Spectators see the state that is visible to all members. They take
        no seat, are not listed as members, and cannot call the room's methods. Additional parameters are
        filled as in `on_join`.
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
class RoomMethod:
    """A method of a room object that its members call: `@method`."""

    name: str
    roles: frozenset[str]
    rate_hz: float
    fast: bool
    guard: str = ""
    step_hz: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class RoomTick:
    """A method that runs regularly in each room that has members: `@every`."""

    period_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class RoomDeclaration:
    """A kind of room: `@plugin.room`. The kind of its object has the same name."""

    name: str
    cls: type[RoomObject]
    least: int
    most: int | None
    """None: any number, all in one room. Else a join finds a room with a free place."""
    by: tuple[str, ...]
    wait_s: float | None
    """None: it never starts by itself."""
    late: bool
    kept_s: float
    names: bool
    """False: clients get no login name of another member, and keys are not made of names."""
    live: bool
    """Clients notice within three seconds when their connection is dead, also if nothing happens."""
    send_hz: float
    """Updates a second of fast fields and volatile values."""
    open: bool
    """Clients can join by themselves; else only plugins let users in."""
    create: bool
    """Clients can create a room by joining it by its name."""
    methods: tuple[tuple[RoomMethod, Callable[..., Any]], ...]
    ticks: tuple[tuple[RoomTick, Callable[..., Any]], ...]
    source: SourceLine


def method(
    name: str,
    *,
    roles: Iterable[str] = (),
    rate_hz: float = 0.0,
    fast: bool = False,
    guard: str = "",
    step_hz: float = 0.0,
) -> Callable[[F], F]:
    """Declare a `RoomObject` method that members can call: `def steer(self, ctx, member, dx: int, dy: int)`.

    The client's message names the room in its `room` field.

    * `roles`, `rate_hz`, `guard`: as in `@plugin.method`.
    * `fast`: for high-frequency player input, such as steering, which clients send with `room.input`. Inputs
      wait up to 60 ms for the next `@every` tick, and run in one transaction with it. They get no reply, and
      can be lost in a crash or under overload. The reply to a call of a fast method only confirms receipt.
    * `step_hz`: for a fast method of which each input is one fixed step, as client-side prediction needs, the
      rate at which clients send it. A jitter buffer then spreads each member's inputs evenly over the ticks,
      and keeps anyone from moving faster by sending more. A room can have one such method, and needs a tick.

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
    declared = RoomMethod(
        name=name,
        roles=frozenset(texts(roles)),
        rate_hz=float(rate_hz),
        fast=fast,
        guard=guard,
        step_hz=float(step_hz),
    )

    def declare(function: F) -> F:
        setattr(plain(function, name), DECLARED, declared)
        return function

    return declare


def every(*, hz: float) -> Callable[[F], F]:
    """Declare a `RoomObject` method as a tick handler that runs `hz` times a second.

    The signature is `def tick(self, ctx)`, and `ctx.dt` is the time since the previous tick. Ticks run only
    while the room has members. Each room ticks in its own transaction, so a failure in one room does not
    affect the others. Ticks share the worker's time with requests: under overload the tick rate drops for all
    rooms, and an alert is raised.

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
        setattr(plain(function, "every"), DECLARED, RoomTick(period_s=1.0 / hz))
        return function

    return declare


def check_method_name(name: str, source: SourceLine) -> None:
    """PluginLoadError if a method for clients cannot have this name."""
    if not is_name(name) or "." not in name or name.split(".")[0] in OWN_PREFIXES:
        source.refuse(
            f"{name!r} cannot be the name of a plugin's method: write 'topic.action', with a topic other "
            f"than {', '.join(sorted(OWN_PREFIXES))}"
        )


def declare_room(
    name: str,
    cls: type[RoomObject],
    source: SourceLine,
    *,
    members: tuple[int, int] | None,
    by: tuple[str, ...],
    wait_s: float | None,
    late: bool,
    kept_s: float | None,
    names: bool,
    live: bool,
    send_hz: float,
    open: bool,
    create: bool,
) -> RoomDeclaration:
    """The declaration of a kind of room, with the methods of its class; PluginLoadError if it is wrong."""
    if not (isinstance(cls, type) and issubclass(cls, RoomObject)):
        source.refuse(f"room {name}: write class {getattr(cls, '__name__', 'X')}(RoomObject)")
    least, most = members or (1, None)
    if least < 1 or (most is not None and most < least):
        source.refuse(f"room {name}: `members` must be (least, most), from 1 on, not {members!r}")
    if members is None and (by or wait_s != 0 or not late):
        source.refuse(f"room {name}: `by`, `wait_s` and `late` need `members`, by which rooms are found")
    if (wait_s is not None and wait_s < 0) or (kept_s is not None and kept_s < 0):
        source.refuse(f"room {name}: `wait_s` and `kept_s` must not be negative")
    for option, value in (("names", names), ("live", live), ("open", open), ("create", create)):
        if not isinstance(value, bool):
            source.refuse(f"room {name}: `{option}` must be True or False, not {value!r}")
    if type(send_hz) not in (int, float) or not 1 <= send_hz <= MAX_SEND_HZ:
        source.refuse(
            f"room {name}: `send_hz` must be a number of updates a second from 1 to {MAX_SEND_HZ}, not "
            f"{send_hz!r}; to simulate more often than that, raise `hz` in `@every`"
        )
    methods: list[tuple[RoomMethod, Callable[..., Any]]] = []
    ticks: list[tuple[RoomTick, Callable[..., Any]]] = []
    for attribute in dict.fromkeys(one for base in reversed(cls.__mro__) for one in vars(base)):
        if attribute.startswith("__annotat"):
            continue  # since Python 3.14, reading these evaluates names that the module may define later
        function = getattr(cls, attribute, None)
        declared = _declared(cls, attribute) if callable(function) else None
        if isinstance(declared, RoomMethod):
            methods.append((declared, plain(cast("Callable[..., Any]", function), declared.name)))
        elif isinstance(declared, RoomTick):
            ticks.append((declared, plain(cast("Callable[..., Any]", function), f"{name}.{attribute}")))
        elif attribute in HOOKS:
            if has_hook(cls, attribute):
                plain(cast("Callable[..., Any]", function), f"{name}.{attribute}")
        elif attribute.startswith("on_") and callable(function):
            near = get_close_matches(attribute, HOOKS, n=1, cutoff=0.8) or HOOKS
            source_of(function).refuse(
                f"room {name}: the server never calls {attribute}; write {' or '.join(near)}, or begin the "
                'name of a method of your own with "_"'
            )
    for declared, function in methods:
        if [one.name for one, _ in methods].count(declared.name) > 1:
            source_of(function).refuse(f"room {name}: two methods have the name {declared.name}")
    _check_step_rates(name, methods, ticks)
    if kept_s is None:
        kept_s = 0.0 if members else 600.0
    return RoomDeclaration(
        name=name,
        cls=cls,
        least=least,
        most=most,
        by=by,
        wait_s=None if wait_s is None else float(wait_s),
        late=late,
        kept_s=float(kept_s),
        names=names,
        live=live,
        send_hz=float(send_hz),
        open=open,
        create=create,
        methods=tuple(methods),
        ticks=tuple(ticks),
        source=source,
    )


def _check_step_rates(
    name: str,
    methods: list[tuple[RoomMethod, Callable[..., Any]]],
    ticks: list[tuple[RoomTick, Callable[..., Any]]],
) -> None:
    """PluginLoadError unless at most one method has `step_hz`, and the room ticks often enough for it."""
    stepped = [(declared, function) for declared, function in methods if declared.step_hz]
    if len(stepped) > 1:
        names_of_stepped = " and ".join(declared.name for declared, _ in stepped)
        source_of(stepped[1][1]).refuse(
            f"room {name}: only one method can have `step_hz`, but {names_of_stepped} do; merge them"
        )
    for declared, function in stepped:
        if declared.step_hz * min((tick.period_s for tick, _ in ticks), default=inf) > MAX_STEPS_PER_TICK:
            source_of(function).refuse(
                f"method {declared.name}: `step_hz` needs a tick that runs the steps; add a method with "
                f"@every(hz={declared.step_hz:g})"
            )


def _declared(cls: type, attribute: str) -> RoomMethod | RoomTick | None:
    """What `method` or `every` has declared of an attribute, in the class or in the one that it overrides."""
    found = (getattr(vars(base).get(attribute), DECLARED, None) for base in cls.__mro__)
    return next((one for one in found if one is not None), None)


def has_hook(cls: type[RoomObject], hook: str) -> bool:
    """Whether a class overrides a hook."""
    function = getattr(cls, hook)
    if hook in LATER_HOOKS and not (callable(function) and _declared(cls, hook) is None):
        return False
    return function is not getattr(RoomObject, hook)


def inherit_method(first: type, second: type, name: str) -> bool:
    """Whether two kinds of room have a method of this name from one class."""
    common = [base for base in first.__mro__ if base in second.__mro__]
    declared = (getattr(one, DECLARED, None) for base in common for one in vars(base).values())
    return any(isinstance(one, RoomMethod) and one.name == name for one in declared)
