"""The game of the cut test. It records what its handlers have done, so that the oracle trusts no client."""

from typing import Any

from connserver import Context, Member, Object, Plugin, Ref, Reply, RoomObject, method, shared
from connserver.world import Avatar, TileMap, World, nearby, own

plugin = Plugin("cuts", "1")
world = World(plugin, "land", TileMap.empty(8, 8), instance_kept_s=5)

FRIEND = "-friend"
"""The suffix that turns a player's name into that of the friend."""


@plugin.kind("journal")
class Journal(Object):
    """The newest record of each room, avatar and user of one trial. It outlives them."""

    records: dict[str, dict[str, Any]] = {}

    def put(self, ctx: Context, key: str, record: dict[str, Any]) -> None:
        # An avatar changes groups, so its records can overtake each other.
        if key not in self.records or record["version"] > self.records[key]["version"]:
            self.records[key] = record

    @method("journal.read", create=True)
    def read(self, ctx: Context) -> dict[str, Any]:
        return {"records": list(self.records.values())}


def write_journal(ctx: Context, user: str, key: str, **record: Any) -> None:
    ctx.call(ctx.objects.named(Journal, user.removesuffix(FRIEND)), Journal.put, key=key, record=record)


@plugin.kind("player", user=True)
class Player(Object):
    tags: list[str] = shared([])
    has_session: bool = False
    may_reload: bool = False

    def find(self, ctx: Context) -> dict[str, bool]:
        return {"session": self.has_session, "connection": ctx.online(self)}

    @method("player.note")
    def note(self, ctx: Context, tag: str) -> dict[str, str]:
        self.tags.append(tag)
        ctx.tell(self, "noted", tag=tag)
        write_journal(ctx, ctx.user_name, "user", kind="user", version=len(self.tags), calls=list(self.tags))
        return {"tag": tag}


@plugin.on_join
def begin_session(ctx: Context, me: Player) -> None:
    me.has_session = True
    if not me.may_reload:
        # A login whose reply is lost leaves a session behind, but the journal knows only of users.
        ctx.kick(me, others=True)


@plugin.method("friend.allow_reload")
def allow_reload(ctx: Context, me: Player, player: Player) -> None:
    player.may_reload = True


@plugin.on_expire
def end_session(ctx: Context, me: Player) -> None:
    me.has_session = False


@plugin.method("friend.find")
def find(ctx: Context, me: Player, player: Ref[Player]) -> Reply:
    return ctx.call(player, Player.find)


@plugin.method("friend.note")
def note_for(ctx: Context, me: Player, player: Ref[Player], tag: str) -> None:
    ctx.call(player, Player.note, tag=tag)


@plugin.method("friend.remove")
def remove(ctx: Context, me: Player, player: Ref[Player], name: str, farewell: str = "") -> None:
    """Remove the player from a plain room or the world."""
    if farewell:
        ctx.room(name).send(tag=farewell)
    ctx.room(name).leave(player)


@plugin.kind("village", reuse_names=True)
class Village(Object):
    version: int = shared(0)
    slots: dict[str, int] = shared({})
    is_open: bool = True

    def on_watch(self, ctx: Context) -> bool:
        return self.is_open

    @method("village.change", create=True)
    def change(self, ctx: Context, version: int, is_open: bool) -> dict[str, Any]:
        self.version = version
        self.is_open = is_open
        change_slots(self.slots, version)
        return {"version": version, "slots": dict(self.slots)}

    @method("village.delete", create=True)
    def delete(self, ctx: Context) -> None:
        ctx.objects.delete(self)


def change_slots(slots: dict[str, int], number: int) -> None:
    slots[f"k{number % 4}"] = number
    slots.pop(f"k{(number + 1) % 7}", None)


class RecordedRoom(RoomObject):
    """Its events have the tags `IDENTITY:1`, `IDENTITY:2` and so on, and each changes the state."""

    tail: list[int] = shared([])
    slots: dict[str, int] = shared({})
    spots: dict[str, int] = shared({}, fast=True)
    player: str = ""
    identity: str = ""
    """Distinguishes this room from earlier and later ones of the same name."""
    version: int = 0
    sent: int = 0
    calls: list[str] = []
    memberships: list[dict[str, Any]] = []
    """Those of the player, with the fields of `truth.Membership`."""

    def on_join(self, ctx: Context, member: Member, ticket: str = "") -> None:
        self.identity = self.identity or f"{ctx.random.getrandbits(32):08x}"
        self.player = member.name.removesuffix(FRIEND)
        if member.name == self.player:
            self.memberships.append({"ticket": ticket, "first": self.sent + 1})
        self._announce(ctx)
        self._record(ctx)

    def on_leave(self, ctx: Context, member: Member) -> None:
        if member.name == self.player:
            self._end_membership("left")
            self._record(ctx)

    @method("game.act")
    def act(self, ctx: Context, member: Member, action: str, tag: str) -> dict[str, str]:
        room = ctx.room()
        player = ctx.objects.user(self.player)
        self.calls.append(tag)
        self._announce(ctx)
        if action == "flood":
            for _ in range(150):
                self._send(ctx)
        elif action == "close":
            self._end_membership("closed")
            if self.memberships:
                self.memberships[-1]["is_room_closed"] = True
            room.close()
        elif action in ("remove", "readmit") and room.member(player):
            self._end_membership("removed")
            room.leave(player)
            self._send(ctx)  # which the player must not get
        if action == "readmit":
            room.join(player, **({"player": self.player} if isinstance(self, Match) else {}))
        self._record(ctx)
        return {"tag": tag}

    def _announce(self, ctx: Context) -> None:
        self._send(ctx)
        self.tail.append(self.sent)
        del self.tail[:-5]
        change_slots(self.slots, self.sent)
        self.spots[f"k{self.sent % 3}"] = self.sent

    def _send(self, ctx: Context) -> None:
        self.sent += 1
        ctx.room().send(tag=f"{self.identity}:{self.sent}")

    def _state(self) -> dict[str, Any]:
        return {"tail": list(self.tail), "slots": dict(self.slots), "spots": dict(self.spots)}

    def _end_membership(self, reason: str) -> None:
        if self.memberships and "reason" not in self.memberships[-1]:
            self.memberships[-1].update(reason=reason, last=self.sent, state=self._state())

    def _record(self, ctx: Context) -> None:
        self.version += 1
        present = {"room": self.identity, "reason": "", "last": self.sent, "state": self._state()}
        write_journal(
            ctx,
            self.player,
            self.identity,
            kind=type(self).__name__.lower(),
            version=self.version,
            calls=list(self.calls),
            memberships=[{**present, **membership} for membership in self.memberships],
        )


@plugin.room("table", kept_s=30)
class Table(RecordedRoom):
    """Is joined by its name, and outlasts its members."""


@plugin.room("match", by=["player"], members=(1, 4))
class Match(RecordedRoom):
    """Is found by matchmaking, and ends with its last member."""


@world.avatar("hero", linger_s=0)
class Hero(Avatar):
    name: str = nearby("")
    tag: str = nearby("")
    calls: list[str] = own([])

    def on_join(self, ctx: Context) -> None:
        if not self.name:
            self.name = ctx.user_name
            self._travel(ctx, 0)

    @method("land.travel")
    def travel(self, ctx: Context, island: int, tag: str) -> dict[str, str]:
        self.tag = tag
        self.calls.append(tag)
        self._travel(ctx, island)
        return {"tag": tag}

    def _travel(self, ctx: Context, island: int) -> None:
        """Each island is an instance of this trial, and so a zone in any of the groups."""
        self.teleport(instance=f"{self.name.removesuffix(FRIEND)}-{island}")
        fields = {"name": self.name, "tag": self.tag, "island": island, "calls": list(self.calls)}
        write_journal(ctx, self.name, self.name, kind="hero", version=len(self.calls), **fields)
