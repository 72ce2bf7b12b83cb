"""The context (`ctx`) through which a handler reads and writes objects, sends events and makes calls.

Invariant: a handler is one transaction over its partition and the objects that it borrows. If it returns, all
of its changes and messages take effect atomically; if it raises, none of them do.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from random import Random
from typing import TYPE_CHECKING, Any, Literal, TypeAlias, TypeVar, overload

from connserver.errors import Refused
from connserver.plugin.checked_calls import checked_call, checked_timer
from connserver.plugin.results import Reply
from connserver.plugin.rooms import Member
from connserver.protocol.objects import Object
from connserver.protocol.references import Ref

if TYPE_CHECKING:
    from connserver.plugin.state import GameState

K = TypeVar("K", bound=Object)
G = TypeVar("G", bound="GameState")

Target = Object | Ref[Object] | str | int
"""Identifies an object: the object itself, a `Ref`, or its ID as an integer or 16 hex digits."""

FactType: TypeAlias = Literal["payment", "refund", "ban", "mute", "access"]
Callback = Callable[..., Any] | str
"""Identifies an internal method.

It is a `@plugin.internal` function, a method of a kind such as `self.ring`, or a full name:
`"plugin.function"` or `"plugin.kind.method"`.
"""


@dataclass(frozen=True, slots=True)
class Topology:
    """Where a handler runs, for diagnostics. Clients learn none of it unless a plugin sends it.

    * `node`: the primary of the handler's partition group.
    * `gateways`: the name of each node, with the addresses that its gateways listen on, as configured when
      the worker started.

    In a `TestWorld`, there is one node, `n1`, without gateways.

    Example:

        @plugin.method("debug.node")
        def node(ctx: Context, me: Object) -> dict[str, str]:
            return {"node": ctx.topology.node}
    """

    node: str
    gateways: Mapping[str, tuple[str, ...]]


class Context(ABC):
    """The first argument of a handler: its access to objects, rooms, timers and the calling client.

    A handler is one transaction over the partition of `me` and the objects that it borrows (see
    `Plugin.method`). If it raises, none of its changes and messages take effect. The context is valid only
    until the handler returns.

    Example:

        @plugin.method("oven.bake")
        def bake(ctx: Context, me: Object, thing: str) -> dict[str, float]:
            ctx.room("kitchen").send(text=f"{ctx.user_name} bakes {thing}")
            ctx.timer("oven").set(ready, after_s=3, thing=thing)
            return {"ready_at": ctx.now + 3}

        @plugin.internal
        def ready(ctx: Context, me: Object, thing: str) -> None:
            ctx.tell(me, "oven.ready", thing=thing)
    """

    __slots__ = ()

    now: float
    """The current time on the cluster's clock, in Unix seconds. Tests use a fake clock."""
    world_time: float
    """The time of movement in worlds, in seconds. It is close to `now`, but does not follow when the system
    clock is set back, so use it for the cooldowns of entities. In a game without worlds, it is `now`.
    """
    dt: float
    """Seconds since the previous tick in a tick handler; 0 in other handlers."""

    @property
    @abstractmethod
    def objects(self) -> Objects:
        """The objects in this handler's partition."""

    @property
    @abstractmethod
    def log(self) -> Log:
        """The plugin's logger. It writes at once, even if the handler later raises."""

    @property
    @abstractmethod
    def partition(self) -> int:
        """The number of the partition in which this handler runs."""

    @property
    @abstractmethod
    def random(self) -> Random:
        """A random number generator that players cannot predict. In tests, every run gets the same sequence.

        Each run of a handler has its own. After `seed(value)`, it gives that run the predictable numbers of
        `random.Random(value)`.

        A payment has a seed of its own, so that it draws the same numbers when a restore repeats it.
        """

    @property
    @abstractmethod
    def user(self) -> Ref[Object] | None:
        """The calling client's user object, or None if there is no client, as in a timer."""

    @property
    @abstractmethod
    def user_name(self) -> str:
        """The calling client's login name, or "" if there is no client."""

    @property
    @abstractmethod
    def roles(self) -> frozenset[str]:
        """The calling client's roles: those from its login plus those granted with `cs-cluster user role`."""

    @abstractmethod
    def roles_of(self, user: Target) -> frozenset[str]:
        """Return a user's roles, as in `Context.roles`. Those of a login count only while it lasts.

        Raises `WrongPartition` for a user in another partition.
        """

    @property
    @abstractmethod
    def build(self) -> int:
        """The [build number](gate.md#builds) that the calling client has sent, or 0.

        It is also 0 in inputs, and in the hooks of rooms and avatars.
        """

    @property
    @abstractmethod
    def claims(self) -> Mapping[str, Any]:
        """The claims about the user that came with the calling client's login.

        They are a token's `name` and `picture`, if present, or the `claims` of a `Login`. The mapping is
        empty if there is no client, and in every partition except the user's own.
        """

    @property
    @abstractmethod
    def address(self) -> str:
        """The calling client's IP address, such as `203.0.113.7`, or its /64 network for IPv6.

        Behind one of the `trusted_proxies`, this is the address that the proxy reports. It is also set in
        login and HTTP handlers. It is empty if there is no client, in every partition except the user's own,
        and after the `ctx.call` of an HTTP request. Many players can share one address, and the server never
        writes it to disk.
        """

    @property
    @abstractmethod
    def session(self) -> int:
        """The ID of the calling client's session, or 0 if there is no client."""

    @property
    @abstractmethod
    def level(self) -> int:
        """The cluster's feature level, which rises when an operator finishes an upgrade of ConnServer.

        The built-in parts read it to avoid calls and stored data that nodes with the previous release would
        not understand. Games do not need it.
        """

    @property
    @abstractmethod
    def topology(self) -> Topology:
        """The node that runs this handler, and the cluster's other nodes."""

    @abstractmethod
    def state(self, kind: type[G], /) -> G:
        """Return a read-only copy of a `GameState`, in any handler. It can be slightly out of date.

        [Change the state](../live.md#change-the-state) with `ctx.call`.
        """

    @abstractmethod
    def check(self, topic: str, user: Object, /, **arguments: Any) -> None:
        """Run the `@plugin.guard` handlers for `topic` on a user object.

        Raises the `Refused` of the first guard that objects. Each guard receives those `arguments` that it
        declares as parameters. Raises `WrongPartition` for a borrowed user, and `ValueError` for a topic
        that is neither built in nor guarded.
        """

    @abstractmethod
    def refuse_borrowed(self, target: Target, what: str) -> None:
        """Raise `WrongPartition` if this handler has borrowed `target`. `what` names the caller in the error.

        Call it first in a function that searches `ctx.objects` for a user's data. The data of a borrowed user
        is in another partition, so the search would silently find nothing.
        """

    @abstractmethod
    def room(self, name: str | None = None) -> Room:
        """Return the room with this name, which can be in any partition.

        Without a name, return the *current room*, on whose object the handler runs.
        """

    @abstractmethod
    def online(self, user: Target) -> bool:
        """Return whether a user has a connected client.

        Raises `WrongPartition` for a user in another partition. In a room, read `Member.online`.
        """

    @abstractmethod
    def view(
        self, center: tuple[float, float] | None, radius: float = 0.0, *, user: Member | Target | None = None
    ) -> None:
        """Set a user's area of interest to a circle around `center`.

        The [view](../realtime.md#interest-management) filters only values that have a position: those of
        `Room.update` or `shared` with `at`. A value that leaves it becomes null. Pass None as `center` to
        remove the view.

        `user` can be in any partition. In a handler on a user object it defaults to that user, and elsewhere
        to the calling user. A tick or timer has no calling user, and raises `ValueError` without `user`
        unless its room has exactly one member.

        A view applies to all of the user's rooms and sessions, so opening a second window reveals nothing
        extra. A view set in `on_join` also filters the initial state.

        Setting a view needs no commit. After a failover it can be half a second out of date, so set it on
        every move, or use `follow`.
        """

    @abstractmethod
    def follow(self, field: str, key: str, radius: float, *, user: Member | Target | None = None) -> None:
        """Keep a user's view of the current room centered on the entry `key` of a field.

        The field must be declared with `shared(at=…)`. `user` is a member or spectator, with the same default
        as in `view`. While the entry does not exist, the view stays where it was; a user who had none sees no
        entries.

        Following applies to all of the user's sessions in this room. It survives reconnects and failovers,
        and ends when the user leaves or this room calls `view` for them. Until then, views that are set
        elsewhere do not affect this room.
        """

    @property
    @abstractmethod
    def render_time(self) -> float:
        """The room's time that the calling player saw on screen when they sent this input.

        The client reports it, so it is clamped to the last two seconds. Outside inputs, and for clients that
        do not report it, it is `now`.
        """

    @abstractmethod
    def rewind(
        self,
        field: str,
        at: float | None = None,
        *,
        fields: Collection[str] | None = None,
        angles: Mapping[str, float] | None = None,
        snap: float | None = None,
    ) -> dict[str, Any]:
        """Return copies of a fast field's entries as clients drew them at the time `at`: lag compensation.

        The field must belong to the current room and be declared with `rewind_s`. `at` defaults to
        `render_time`, and is clamped to the last `rewind_s` seconds. Numbers are
        [interpolated](../realtime.md#interpolation) as by the clients' `smooth`, with the same options. A
        teleport is not interpolated.

        Entries that have been deleted since are left out, so every key is also in the field itself. Entries
        that were created since are left out too, even under a key that was in use before, but indexing the
        result with such a key returns the entry as it is now. The player's view does not limit the result.
        """

    @abstractmethod
    def bot(self, name: str) -> Bot:
        """Return this plugin's `Bot` with the given name."""

    @abstractmethod
    def tell(self, user: Target, msg: str, /, **fields: Any) -> None:
        """Send the event `msg` to all sessions of a user, who can be in any partition."""

    @abstractmethod
    def kick(self, user: Target, *, others: bool = False) -> None:
        """End all sessions of a user, who can be in any partition. The user can log in again.

        The clients are disconnected with close code 4003. With `others=True`, the calling session is kept.
        A client that is offline sees an expired session instead, and may log in again by itself. To keep a
        user out, refuse them in a gate.
        """

    @abstractmethod
    def update_profile(self, user: Target) -> None:
        """Refresh the `@plugin.profile` of a user in any partition.

        `RoomObject.on_profile` then runs in the user's rooms, and `@plugin.on_profile` on the user object.
        """

    @abstractmethod
    def erase_user(self, user: Object) -> None:
        """Erase a user for good, after this handler succeeds. See [Privacy](../privacy.md)."""

    def record(
        self, type: FactType, key: str, callback: Callback, on: Object | None = None, /, **arguments: Any
    ) -> None:
        """Note in the [ledger](ledger.md) what this handler has done to an object, so that it is not lost.

        After a restore to an earlier moment, the internal method `callback` runs on the object `on` with the
        `arguments`, and must do it again. Webhooks and the built-in parts need no such call.

        * `type`: `"payment"`, `"refund"`, `"ban"`, `"mute"`, or `"access"` for credentials and permissions.
        * `key`: for a payment or a refund, its order number, which is recorded once. For the other types,
          what was decided; a later record with this key replaces it. It has 1 to 256 characters.
        * `on`: a player or a named object, not an entity or a room. The default is this handler's `me`. If
          the handler borrows another such object, omitting `on` is an incident, and a restore only lists the
          entry.
        """
        raise NotImplementedError  # not abstract, because games' tests may have their own subclasses

    @abstractmethod
    def export_user(self, user: Object) -> dict[str, Any] | Reply:
        """Collect what the user `me` can see of their data, and what the `@plugin.on_export` handlers add.

        Return the result from a client method. See [Privacy](../privacy.md).
        """

    @checked_call
    @abstractmethod
    def call(
        self,
        target: Target,
        callback: Callback,
        /,
        *,
        then: Callback | None = None,
        missing_ok: bool = False,
        refusal_ok: bool = False,
        **arguments: Any,
    ) -> Reply:
        """Call an internal method on an object in any partition.

        The call runs exactly once, after this handler succeeds. Invalid arguments raise immediately. Calls
        from one object to another [keep their order](handlers.md#the-order-of-calls), unless they borrow.

        The called method is a separate transaction, whose refusal does not roll this handler back. To move
        something of value, let that method borrow the other side and make both changes:
        `ctx.call(guild, deposit, donor=me)`.

        `then` is an internal method that runs on `me` when the call completes. It receives the `Result` as
        `result`, plus any of the `arguments` that it declares as parameters.

        Return the `Reply` to answer the client with the result of `then`, or else of the called method. Both
        can return a `Reply` in turn; see [Calls](calls.md).

        If the target does not exist, the call fails with `not_found`, and is listed as discarded unless
        something awaits the result. With `missing_ok=True`, it succeeds without a value instead. That does
        not cover borrowed objects. If the method itself fails while nothing awaits it, it is
        [parked](handlers.md).

        A refusal that nothing awaits is [listed as discarded](handlers.md#refusals), because this handler may
        have paid for the call. Pass `refusal_ok=True` if it loses nothing. `ctx.each` and `Timer.set` have
        that option too.

        An argument wrapped in `sensitive(…)` reaches only the methods that declare it, and is not stored
        while the call waits. If `then` declares one, it waits in memory, and the rules of `ctx.background`
        apply: after a crash the client's request runs again, so the called method can run twice.
        """

    @checked_call
    @abstractmethod
    def each(
        self, kind: type[Object], callback: Callback, /, *, then: Callback | None = None, **arguments: Any
    ) -> None:
        """Call an internal method once on every object of a kind, across all partitions.

        The [job](../seasons.md#updating-all-players) can take a long time, and survives crashes. Objects
        created while it runs may be missed. A run that fails is [parked](handlers.md#failures-in-ctxeach).

        `then` works as in `ctx.call`; its `result` contains the counts `objects` and `failed`. The latter
        includes refusals.
        """

    def _find_failed_calls(
        self, times: Mapping[Any, str], start: float, end: float, /, *, then: Callback, **arguments: Any
    ) -> None:
        """For built-in parts: search all groups for calls that are retried, queued behind a retry, or parked.

        `times` maps each method to its argument that must be at least `start` and less than `end`. `then`
        works as in `each`; the count `failed` is that of the groups with such a call.
        """
        raise NotImplementedError

    def _read_user(self, user: Any, reader: Callable[[Context, Object], dict[str, Any]]) -> dict[str, Any]:
        """For built-in parts: the result of a read-only internal method of a user, who may be elsewhere."""
        return reader(self, user)

    def _create_user(self, name: str) -> Ref[Object]:
        """For built-in parts: create a user before the calls that this handler sends to that user."""
        raise NotImplementedError

    def _prepare_call(self, callback: Callback, arguments: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
        """For built-in parts: check a call that another handler will make, and return it as plain data."""
        raise NotImplementedError

    def _stopped_s(self, since: float) -> float:
        """For built-in parts: the seconds after a Unix time in which players could not come."""
        return 0.0

    def _is_present(self, user: Object) -> bool:
        """For built-in parts: like `online`, but it changes only together with a presence hook.

        A client whose gateway has crashed can resume before `on_lost` has run, and then gets no `on_back`.
        """
        return self.online(user)

    def _is_reachable(self, target: Target) -> bool:
        """For built-in parts: false if the group of this object seems to be down."""
        return True

    def _is_owed(self, user: Object) -> bool:
        """For built-in parts: whether a payment or other failed work has yet to reach a local user."""
        return False

    def _is_newcomer(self, user: Object) -> bool:
        """For built-in parts: whether a local user is known to have no progress."""
        return False

    def _is_operators_export(self) -> bool:
        """For built-in `on_export` handlers: whether they may add what is hidden from the player."""
        return False

    def _is_restoring(self) -> bool:
        """For built-in parts: whether a restore's ledger is still being applied."""
        return False

    def _is_private(self, room: Object) -> bool:
        """For built-in parts: whether a room of this partition is private."""
        return False

    def _is_paused(self, room: Object) -> bool:
        """For built-in parts: whether a room of this partition waits for players during maintenance."""
        return False

    def _drain_refusal(self, kind: str) -> Refused | None:
        """For built-in parts: why the gate lets no match of this kind of room start."""
        return None

    @abstractmethod
    def timer(self, name: str, on: Target | None = None) -> Timer:
        """Return the named timer of the object `on` (default: `me`), which must be in this partition."""

    @abstractmethod
    def background(self, function: Callback, /, *, then: Callback | None = None, **arguments: Any) -> Reply:
        """Run a `@plugin.background` function in another thread or process, where it may block.

        `then` and the `Reply` work as in `ctx.call`. If the worker crashes, the function is not repeated, and
        `then` gets `refused` with the code `interrupted`. The arguments that `then` declares are stored for
        that, unless one is `sensitive`; the `then` is then listed as discarded.

        A handler that returns the `Reply` stores no arguments. It can have no other effects, because it may
        run again after a crash.

        A [durable job](../jobs.md) commits with this handler, which may also change objects. Its `then` runs
        exactly once, even on an entity. The function and `then` receive the `arguments` that they declare,
        and `job_id`, a new UUID unless you pass your own. The arguments are stored, so they cannot be
        `sensitive`.
        """


class Objects(ABC):
    """Access to the objects in the handler's partition, available as `ctx.objects`.

    Example:

        @plugin.kind("tree", index=["ripe"])
        class Tree(Object):
            ripe: bool = False

        @plugin.method("garden.pick")
        def pick(ctx: Context, me: Object) -> int:
            ctx.objects.create(Tree, ripe=True)
            ripe = ctx.objects.where(Tree, ripe=True)
            for tree in ripe:
                tree.ripe = False
            return len(ripe)
    """

    __slots__ = ()

    @overload
    def get(self, target: Target) -> Any: ...
    @overload
    def get(self, target: Target, kind: type[K]) -> K | None: ...
    @abstractmethod
    def get(self, target: Target, kind: type[Any] | None = None) -> Any:
        """Return the object, or None if it does not exist or is not an instance of `kind`.

        Raises `WrongPartition` if the object is in another partition, unless the handler has borrowed it.
        """

    @abstractmethod
    def create(self, kind: type[K], /, *, near: Target | None = None, **fields: Any) -> K:
        """Create an object in this partition. Fields without a default are required.

        `near` is an object that must be in this partition too, or `WrongPartition` is raised.
        """

    @abstractmethod
    def create_named(self, kind: type[K], name: str, /, **fields: Any) -> K:
        """Create a named object: one whose ID is the hash of its kind and name.

        Raises `ClientError` with the error `conflict` if the object exists, and `WrongPartition` if its ID
        belongs to another partition. To create it there, use `ctx.call` on `ctx.objects.named(…)` with a
        method declared as `@plugin.internal(create=True)`.
        """

    @abstractmethod
    def delete(self, target: Target, /) -> None:
        """Delete an object in this partition, or a borrowed one. Does nothing if it does not exist."""

    @abstractmethod
    def where(self, kind: type[K], /, **fields: Any) -> list[K]:
        """Return the objects of a kind in this partition whose fields equal these values, ordered by ID.

        It sees this handler's changes, and scans the objects for fields without an index. For ranges, another
        order or a limit, use `query`.

        Raises `TypeError` for users, rooms and other [named objects](queries.md), which need `search`.
        """

    @abstractmethod
    def query(
        self,
        kind: type[K],
        /,
        *,
        where: Mapping[str, Any] | None = None,
        order_by: str,
        limit: int | None = None,
        after: tuple[Any, Target] | None = None,
    ) -> list[K]:
        """Return the objects of a kind in this partition, ordered by a field and then by ID.

        * `where`: [conditions](queries.md#conditions) that must all hold, such as
          `{"item": "axe", "price <=": 100}`.
        * `order_by`: a field, such as `"price"`, or `"-price"` for descending order.
        * `after`: for the next page, the last object's value and ID: `(last.price, last.ref)`.

        The query sees changes made earlier in this handler. It is fast if the fields in `order_by` and
        `where` are indexed. See the [queries reference](queries.md).
        """

    @abstractmethod
    def search(
        self,
        kind: type[K],
        /,
        *,
        where: Mapping[str, Any] | None = None,
        order_by: str,
        limit: int = 20,
        after: str | None = None,
        show: Callable[[K, Context], Any],
        then: Callback | None = None,
        **arguments: Any,
    ) -> Reply[Any]:
        """Search the objects of a kind in the whole cluster, after this handler has committed.

        The result is a `Page`. Return the `Reply` to send it to the client, or receive it in `then`.

        * `where`, `order_by`: as in `query`. The kind must list their fields in its `search`.
        * `limit`: the maximum number of items, up to 100.
        * `after`: the `next` of the previous page.
        * `show`: a method of the kind, `(self, ctx)`, that returns the item for one object. It must change
          nothing.
        * `then`: as in `ctx.call`. It gets the other arguments, and a `Result[Page[…]]`.

        See the [guide](../search.md) and the [rules](queries.md#searches).
        """

    @abstractmethod
    def named(self, kind: type[K], name: str, /) -> Ref[K]:
        """Return a reference to a named object, which can be in any partition and need not exist."""

    @abstractmethod
    def user(self, name: str, /) -> Ref[Any]:
        """Return a reference to a user object by login name. It can be in any partition, or not exist."""


type AccessChange = Literal["lock", "unlock", "reopen", "list", "unlist"]
"""`reopen` lifts only the lock of `late=False`. `unlist` hides a room from matchmaking without a lock."""


class Room(ABC):
    """A handle for sending to a room and managing its members, returned by `ctx.room()`.

    Methods that refer to the *current room* work only in that room's own handlers.

    Example:

        @plugin.method("party.invite")
        def invite(ctx: Context, me: Object, friend: Ref[Object]) -> None:
            party = ctx.room(f"party-{me.named}")
            party.join(me)
            party.join(friend)
            party.send(text="Welcome!")
    """

    __slots__ = ()

    @abstractmethod
    def send(self, **fields: Any) -> None:
        """Broadcast a `room.message` event with these fields. All members see messages in the same order.

        Its `from` names the calling user. In a [room with hidden entries](../teams.md#teams), it does so
        only for a method with `guard="speech"`. To announce the result of a secret move in any other room,
        use `send_to("#all", …)`.
        """

    @abstractmethod
    def send_to(self, audience: str | Iterable[str], /, **fields: Any) -> None:
        """Like `send`, but only to an [audience](../teams.md#audiences).

        The event goes to those who are in the audience at this call, also in later replays. The caller is not
        added to it, and is named only by a method with `guard="speech"`. Only the room's own methods can call
        it.
        """

    @abstractmethod
    def update(self, key: str, value: Any, *, at: tuple[float, float] | None = None) -> None:
        """Set the calling user's volatile value `key`, or remove it if `value` is None.

        Updates need no commit. Members receive the latest value and may miss intermediate ones. A value can
        be at most 8 KiB. It is removed when the user leaves the room; if the caller is not a member, the
        value belongs to the room instead.

        `at` gives the value a position, by which `ctx.view` filters it.
        """

    @abstractmethod
    def join(self, user: Target, *others: Target, then: Callback | None = None, **fields: Any) -> Reply:
        """Add all sessions of a user to the room.

        If the name is that of a kind with matchmaking, such as `"match"`, matchmaking picks the room.

        * `others`: the rest of the user's [party](../rooms.md#parties). For a user who is a member of the
          current room, only the session in that room joins.
        * `fields`: for rooms with a room object, the fields that a client would send with `room.join`.
        * `then`: an internal method that runs on `me` afterwards. Its `result` contains the name of the
          `room`, or the error that kept the first user out, such as `refused` from `on_join`. It also
          receives any of the `fields` that it declares as parameters.

        If a method returns the `Reply`, only the calling client joins, and it receives the outcome.
        """

    @abstractmethod
    def invite(self, user: Target) -> None:
        """Let a user join or watch this private room of `Invitations` without its code or password.

        Only the room's own methods can call it. It has no effect on other rooms.
        """

    @abstractmethod
    def lock(self) -> None:
        """Keep [newcomers](rooms.md#who-may-enter) out of the current room, and hide it from matchmaking."""

    @abstractmethod
    def unlock(self) -> None:
        """Admit newcomers to the current room again. With `late=False`, this lasts until its next start."""

    def _change_access(self, change: AccessChange) -> None:
        """For built-in parts: change who finds or enters the handler's own room."""
        raise NotImplementedError

    def _send_datagram(self, session: int, peer: int, data: bytes) -> None:
        """For built-in parts: send a `room.datagram`, which may be lost, to a session in the own room."""
        raise NotImplementedError

    def _protect(self, privacy: int) -> None:
        """For built-in parts: raise the `Privacy` of the handler's own room."""
        raise NotImplementedError

    @abstractmethod
    def leave(self, user: Target) -> None:
        """Remove all sessions of a user from the room. The clients receive `room.left`."""

    @abstractmethod
    def members(self) -> list[Member]:
        """Return the members of the current room, sorted by name, or with `names=False` by key."""

    @abstractmethod
    def spectators(self) -> list[Member]:
        """Return the spectators of the current room (see `RoomObject.on_watch`), sorted by name."""

    @abstractmethod
    def member(self, user: Target) -> Member | None:
        """Return the user's `Member` in the current room, or None."""

    @abstractmethod
    def start(self) -> None:
        """Start the current room, even if it has started before.

        Raises `Refused` with the code `too_few` if fewer than the minimum number of `members` are connected.
        Disconnected members stay in the room. It has started only once `on_start` succeeds.
        """

    def _start(self) -> Reply:
        """For built-in parts: `start`, whose `Reply` has the refusal of `on_start`."""
        raise NotImplementedError

    @abstractmethod
    def close(self) -> None:
        """Remove all members, then delete the room and its object.

        The clients receive `room.left`. `on_leave` runs for each member, followed by `on_end`.
        """


class Bot(ABC):
    """A user controlled by the plugin, with a session but no client. Returned by `ctx.bot()`.

    The first `join` creates the bot. It survives failovers, and ends with its last room, with `remove`, or
    when its plugin is detached. Other members see it in `room.who` and in the `from` field of its events.

    Each method takes effect exactly once, after the handler succeeds, and does nothing if the bot does not
    exist or is not in the room. Bots trigger no presence handlers and receive no `ctx.tell` events.

    A bot's name is a login name. If your own site issues login names, keep players from taking those of your
    bots: the two would be one user, and share a seat in any room that admits both.

    Example:

        @plugin.method("quiz.begin")
        def begin(ctx: Context, me: Object) -> None:
            ctx.bot("quizmaster").join("lobby", hears=listen)
            ctx.bot("quizmaster").send("lobby", text="What is 6 times 7?")

        @plugin.internal
        def listen(ctx: Context, me: Object, room: str, sender: str, fields: dict[str, Any]) -> None:
            if fields["text"] == "42":
                ctx.room(room).send(text=f"{sender} is right")
    """

    __slots__ = ()

    @abstractmethod
    def join(self, room: str, *, hears: Callback | None = None) -> None:
        """Add the bot to a room.

        `hears` is an internal method that runs on the bot's user object for each event in the room, except
        events sent by bots. It can declare the parameters `room`, `sender`, `seq` and `fields`. The bot is
        the caller of that method, so `ctx.room(room).send(…)` sends as the bot.
        """

    @abstractmethod
    def leave(self, room: str) -> None:
        """Remove the bot from a room."""

    @abstractmethod
    def send(self, room: str, /, **fields: Any) -> None:
        """Broadcast a `room.message` event from the bot."""

    @abstractmethod
    def update(self, room: str, key: str, value: Any, *, at: tuple[float, float] | None = None) -> None:
        """Set one of the bot's volatile values; see `Room.update`."""

    @abstractmethod
    def remove(self) -> None:
        """End the bot's session and remove it from its rooms. Its user object is kept."""


class Timer(ABC):
    """A persistent timer attached to an object, returned by `ctx.timer()`.

    A timer whose handler fails is [retried or parked](handlers.md). Deleting an object cancels its timers.
    They run [in the order of their times](handlers.md#the-order-of-timers), and before the object's later
    requests.

    Example:

        @plugin.method("egg.boil")
        def boil(ctx: Context, me: Object) -> None:
            ctx.timer("egg").set(done, after_s=5, size="L")

        @plugin.internal
        def done(ctx: Context, me: Object, size: str) -> None:
            ctx.tell(me, "egg.done", size=size)
    """

    __slots__ = ()

    @checked_timer
    @abstractmethod
    def set(
        self,
        callback: Callback,
        /,
        *,
        after_s: float | timedelta | None = None,
        at: float | datetime | None = None,
        every_s: float | timedelta | None = None,
        **arguments: Any,
    ) -> None:
        """Schedule an internal method to run on the object in `after_s` seconds, or at the Unix time `at`.

        This replaces the object's timer of the same name. A `datetime` needs a time zone. A past time is due
        at once, but a constant duration such as `at=30` is refused when the plugin loads.

        With `every_s`, the timer repeats until it is cancelled or replaced. Its first run is one period from
        now, unless `after_s` or `at` is given. The shortest period is 0.1 seconds. After an outage, or after
        it was parked, it runs once however many periods it has missed, and keeps its rhythm.

        The method can borrow objects, like the target of a `ctx.call`. If one no longer exists, a parameter
        such as `Village | None` gets None, also in all later runs. Otherwise the timer ends, even if it
        repeats, and is listed as [discarded](handlers.md#discarded-work).
        """

    @abstractmethod
    def cancel(self) -> None:
        """Cancel the timer. Does nothing if it is not set."""


class Log(ABC):
    """The plugin's structured logger, available as `ctx.log`. An entry has a message and named values.

    Example:

        @plugin.method("shop.sell")
        def sell(ctx: Context, me: Object, thing: str) -> None:
            ctx.log.info("sold", thing=thing, seller=ctx.user_name)
    """

    __slots__ = ()

    @abstractmethod
    def debug(self, text: str, /, **facts: Any) -> None:
        """Log details that are useful for debugging."""

    @abstractmethod
    def info(self, text: str, /, **facts: Any) -> None:
        """Log a normal event."""

    @abstractmethod
    def warning(self, text: str, /, **facts: Any) -> None:
        """Log a condition that needs attention but is not a failure."""

    @abstractmethod
    def error(self, text: str, /, **facts: Any) -> None:
        """Log a failure."""
