"""A game with one handler of every kind. `script` selects the handler under test, and makes it fail."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from itertools import count
from typing import Any

from connserver import (
    Context,
    GameState,
    HttpRequest,
    Login,
    Member,
    Object,
    Plugin,
    Reply,
    Result,
    RoomObject,
    every,
    method,
)
from connserver.protocol.ids import format_oid, named_id, partition_of
from connserver.world import Avatar, Entity, MapObject, Projectile, TileMap, World, WorldState

# Names decide the groups. The borrower and the far map are in the upper half of the partitions, and all else
# is spread over the lower half. Holding the upper groups prolongs a loan, and delays nothing else.
PLAYER, BORROWER, BOT, HALL, CHAT, LAND = "cat", "bob", "eve", "hall:d", "talk", "isle"
LEDGER_NAME, BOX_NAME, POT_NAME, STATE_KIND, NEAR_MAP, FAR_MAP = (
    "runs",
    "big",
    "oak",
    "climate",
    "town",
    "mine",
)
LEDGER, POT = format_oid(named_id("ledger", LEDGER_NAME)), format_oid(named_id("pot", POT_NAME))
WALL = ord("#")


@dataclass
class Script:
    """What the handler under test does, and what it has done. No rollback or crash resets it."""

    handler: str = ""
    reads: str = ""
    error: BaseException | None = None
    max_failures: int = 1000
    attempts: int = 0
    failures: int = 0
    partition: int = -1
    value: int = 0


script = Script()
plugin = Plugin("game", "1.0")


@cache
def neighbor_name(partition: int) -> str:
    return next(name for name in map(str, count()) if partition_of(named_id("pot", name)) == partition)


def probe(ctx: Context, handler: str, me: Any = None, *, stores: bool = True) -> None:
    """Read what the script says, send the value to the ledger, and then fail if the script says so."""
    if handler != script.handler:
        return
    script.attempts += 1
    script.partition = ctx.partition
    if script.reads == "target":
        script.value = me.gold
    elif script.reads == "neighbor":
        script.value = ctx.objects.get(ctx.objects.named(Pot, neighbor_name(ctx.partition))).gold
    elif script.reads == "chunk":
        script.value = int(land.tiles(FAR_MAP).tile("ground", 1, 1) == WALL)
    elif script.reads == "state":
        script.value = ctx.state(Live).gold
    if stores:
        ctx.call(LEDGER, record, value=script.value)
        if me is not None:
            me.runs += 1
    if script.error is not None and script.failures < script.max_failures:
        script.failures += 1
        raise script.error.with_traceback(None)


def probe_until_committed(ctx: Context, handler: str, me: Any) -> None:
    if not me.runs:
        probe(ctx, handler, me)


@plugin.kind("ledger", reuse_names=True)
class Ledger(Object):
    values: list[int] = []
    answers: list[str] = []


@plugin.state("live")
class Live(GameState):
    gold: int = 0


@plugin.kind("pot", reuse_names=True)
class Pot(Object):
    gold: int = 0


@plugin.kind("box", reuse_names=True)
class Box(Object):
    gold: int = 0
    runs: int = 0


@plugin.kind("player")
class Player(Object):
    gold: int = 0
    runs: int = 0


@plugin.internal
def record(ctx: Context, me: Ledger, value: int) -> None:
    me.values.append(value)


@plugin.internal
def answered(ctx: Context, me: Ledger, result: Result) -> None:
    me.answers.append(result.error or "ok")


@plugin.internal
def counted(ctx: Context, me: Ledger, result: Result) -> None:
    me.answers.append("failed" if result.value["failed"] else "ok")


@plugin.method("game.donate")
def donate(ctx: Context, me: Player, to: Object) -> None:
    to.gold += 1


actions: list[Any] = []
"""The functions `(ctx, me)` that the test wants to run as handlers."""


@plugin.internal
def act(ctx: Context, me: Object) -> None:
    actions.pop()(ctx, me)


@plugin.internal(create=True)
def create_ledger(ctx: Context, me: Ledger) -> None: ...


@plugin.internal(create=True)
def create_pot(ctx: Context, me: Pot) -> None: ...


@plugin.internal(create=True)
def create_box(ctx: Context, me: Box) -> None: ...


# --- calls, timers and continuations ---


@plugin.internal
def work(ctx: Context, me: Object) -> None:
    probe(ctx, script.handler, me)


@plugin.internal
def borrow(ctx: Context, me: Box, pot: Pot) -> None:
    pot.gold += 1
    probe(ctx, script.handler, me)


@plugin.internal
def then(ctx: Context, me: Box, result: Result) -> None:
    probe(ctx, script.handler, me)


@plugin.background
def thread() -> None: ...


@plugin.background(durable=True)
def job() -> None: ...


@plugin.internal
def await_job(ctx: Context, me: Ledger) -> Reply:
    return ctx.background(job)


@plugin.internal
def idle(ctx: Context, me: Ledger) -> None: ...


@plugin.internal(payment=True)
def pay(ctx: Context, me: Player) -> None: ...


@plugin.every(hz=2, kind=Box)
def periodic(ctx: Context, me: Box) -> None:
    probe_until_committed(ctx, "periodic task", me)


# --- users ---


@plugin.method("game.work")
def user_method(ctx: Context, me: Player) -> None:
    probe(ctx, "user method", me)
    probe(ctx, "HTTP call", me)


@plugin.method("game.borrow")
def borrowing_method(ctx: Context, me: Player, pot: Pot) -> None:
    pot.gold += 1
    probe(ctx, "borrowing method", me)


@plugin.guard("entry")
def guard(ctx: Context, me: Player) -> None:
    probe(ctx, "guard", me, stores=False)


@plugin.method("game.guarded", guard="entry")
def guarded(ctx: Context, me: Player) -> None:
    ctx.call(LEDGER, record, value=script.value)


@plugin.method("game.export")
def export(ctx: Context, me: Player) -> Any:
    return ctx.export_user(me)


@plugin.on_export
def on_export(ctx: Context, me: Player) -> dict[str, Any]:
    probe(ctx, "on_export", me)
    return {}


@plugin.http("POST", "/box", on=BOX_NAME)
def route(ctx: Context, me: Box, request: HttpRequest) -> None:
    probe(ctx, "HTTP route", me)


@plugin.login
def login(ctx: Context, user: str) -> Login:
    probe(ctx, "login")
    return Login()


@plugin.admit
def admit(ctx: Context, user: str) -> None:
    probe(ctx, "admit")


@plugin.on_delete
def on_delete(ctx: Context, user: str) -> None:
    probe(ctx, "on_delete")


@plugin.profile
def profile(ctx: Context, me: Player) -> dict[str, int]:
    probe_until_committed(ctx, "profile", me)
    return {"changed": int(script.handler == "room on_profile")}


def declare_hook(name: str) -> None:
    def hook(ctx: Context, me: Player) -> None:
        probe(ctx, name, me)

    hook.__name__ = hook.__qualname__ = name
    getattr(plugin, name)(hook)


for name in ("join", "leave", "expire", "lost", "back", "http", "payment", "profile"):
    declare_hook(f"on_{name}")


@plugin.internal
def hears(ctx: Context, me: Player) -> None:
    probe(ctx, "bot hears", me)


# --- rooms ---


@plugin.room("hall", members=(1, 4), wait_s=None)
class Hall(RoomObject):
    runs: int = 0

    def on_create(self, ctx: Context) -> None:
        probe(ctx, "room on_create", self)

    def on_start(self, ctx: Context) -> None:
        probe(ctx, "room on_start", self)

    def on_end(self, ctx: Context) -> None:
        probe(ctx, "room on_end", self)

    def on_join(self, ctx: Context, member: Member) -> None:
        probe(ctx, "room on_join", self)

    def on_watch(self, ctx: Context, member: Member) -> None:
        probe(ctx, "room on_watch", self)

    def on_lost(self, ctx: Context, member: Member) -> None:
        probe(ctx, "room on_lost", self)

    def on_back(self, ctx: Context, member: Member) -> None:
        probe(ctx, "room on_back", self)

    def on_profile(self, ctx: Context, member: Member) -> None:
        probe(ctx, "room on_profile", self)

    def on_leave(self, ctx: Context, member: Member) -> None:
        probe(ctx, "room on_leave", self)

    @method("hall.work")
    def work(self, ctx: Context, member: Member) -> None:
        probe(ctx, "room method", self)

    @method("hall.press", fast=True)
    def press(self, ctx: Context, member: Member) -> None:
        probe(ctx, "room input", self)

    @every(hz=2)
    def tick(self, ctx: Context) -> None:
        probe_until_committed(ctx, "room tick", self)


# --- worlds ---


@plugin.kind(STATE_KIND)
class Sky(WorldState):
    runs: int = 0

    def on_start(self, ctx: Context) -> None:
        probe(ctx, "state on_start", self)


MAPS = {
    NEAR_MAP: TileMap.from_text("@.a.\n....\n#...", objects={"@": "start", "a": "area"}),
    FAR_MAP: TileMap.from_text("..\n.."),
}
land = World(plugin, LAND, MAPS, hz=4, editable=True, state=Sky)


@land.entity("wolf")
class Wolf(Entity):
    gold: int = 0
    runs: int = 0

    def think(self, ctx: Context) -> float:
        probe_until_committed(ctx, "think", self)
        return 0.25

    def on_arrive(self, ctx: Context) -> None:
        probe(ctx, "on_arrive", self)

    def on_enter_area(self, ctx: Context, area: MapObject) -> None:
        probe(ctx, "on_enter_area", self)

    def on_exit_area(self, ctx: Context, area: MapObject) -> None:
        probe(ctx, "on_exit_area", self)

    def hurt(self, ctx: Context) -> None:
        probe(ctx, script.handler, self)


@land.projectile("arrow", speed=16, range=4)
class Arrow(Projectile):
    def on_hit(self, ctx: Context, target: Wolf) -> None:
        probe(ctx, "on_hit", target)

    def on_hit_wall(self, ctx: Context, x: float, y: float) -> None:
        probe(ctx, "on_hit_wall")


@land.avatar("hero", linger_s=0)
class Hero(Avatar):
    gold: int = 0
    runs: int = 0

    def on_spawn(self, ctx: Context) -> None:
        probe(ctx, "avatar on_spawn", self)

    def on_join(self, ctx: Context) -> None:
        probe(ctx, "avatar on_join", self)

    def on_leave(self, ctx: Context) -> None:
        probe(ctx, "avatar on_leave", self)

    def on_delete(self, ctx: Context) -> None:
        probe(ctx, "avatar on_delete", self)

    @method("hero.work")
    def work(self, ctx: Context) -> None:
        probe(ctx, "avatar method", self)

    @method("hero.press", fast=True)
    def press(self, ctx: Context) -> None:
        probe(ctx, "avatar input", self)

    @method("hero.strike")
    def strike(self, ctx: Context) -> None:
        if wolf := self.nearest(Wolf, 4):
            self.send(wolf, wolf.hurt)

    @method("hero.shoot")
    def shoot(self, ctx: Context, x: float, y: float) -> None:
        self.launch(Arrow, toward=(x, y))
