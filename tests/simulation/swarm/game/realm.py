"""A world whose four zones meet where the heroes play, with homes and a generated mine."""

from connserver import Context, Counted, Ref, Refused, Reply, Result, method, shared
from connserver.world import (
    Avatar,
    Entity,
    Instance,
    MapObject,
    NewChunk,
    Projectile,
    TileMap,
    World,
    WorldState,
    nearby,
    own,
)

from . import promises, trades
from .ledger import (
    SCHEMA,
    Holder,
    Player,
    add_estate,
    leave_to_vault,
    mint,
    plugin,
    stamp,
    take_estate,
    transfer,
)
from .release import EDITS

CORNER = 32
GRASS, WALL = b".#"
SAND, ROCK = 1, 2
MINE = "quarry" if "names" in EDITS else "mine"
MARKERS = {(30, 30): "@", (28, 34): "w", (35, 29): "w", (34, 34): "s"}


def _generate(chunk: NewChunk) -> None:
    for x, y in chunk:
        if x == y:
            chunk.set_tile("floor", x, y, SAND)


_rows = ["".join(MARKERS.get((x, y), ".") for x in range(2 * CORNER)) for y in range(2 * CORNER)]
MAPS = {
    "land": TileMap.from_text("\n".join(_rows), objects={"@": "start", "w": "wolf", "s": "spring"}),
    "home": TileMap.empty(8, 8),
    MINE: TileMap.generated(_generate, 64, 32, layers=["floor"], solid={ROCK}, seed=1),
}


@plugin.kind("sky")
class Sky(WorldState):
    is_night: bool = shared(False)

    def on_start(self, ctx: Context) -> None:
        ctx.timer("dusk").set(self.turn, after_s=1)

    def turn(self, ctx: Context) -> None:
        self.is_night = not self.is_night


realm = World(plugin, "realm", MAPS, zone_size=CORNER, sight=8, editable=True, state=Sky, instance_kept_s=1)


def near_corner(dice: int) -> tuple[float, float]:
    return CORNER - 7.5 + dice % 16, CORNER - 7.5 + dice // 16 % 16


@realm.instance("home")
class Home(Instance):
    wallpaper: int = shared(0)


@realm.entity("pile" if "names" in EDITS else "loot", schema=SCHEMA)
class Loot(Entity, Holder):
    gold: Counted[int] = nearby(0)

    def roll(self, ctx: Context, dice: int) -> None:
        self.walk_to(*near_corner(dice), speed=20)

    def on_arrive(self, ctx: Context) -> None:
        mint(self, 1)

    def decay(self, ctx: Context) -> None:
        leave_to_vault(ctx, self)
        self.remove()


@realm.entity("door", blocks="is_closed", size=(2, 1), lasts_s=2)
class Door(Entity):
    is_closed: bool = nearby(True)


@realm.entity("wolf", respawn_s=0.5)
class Wolf(Entity):
    hp: int = nearby(2, fast=True)
    stamina: int = nearby(6, fast=True)  # a run can only be audited once everything rests

    def think(self, ctx: Context) -> float:
        if not self.stamina:
            return 60
        self.stamina -= 1
        prey = self.nearest(Hero, 6)
        if prey and self.can_see(prey) and realm.state.is_night:
            self.follow(prey, speed=12)
            self.send(prey, prey.hurt)
        else:
            self.wander(8, speed=12)
        return 0.3

    def hurt(self, ctx: Context) -> None:
        self.hp -= 1
        if self.hp <= 0:
            self.remove()
            mint(self.spawn(Loot), 5)


@realm.projectile("arrow", speed=20, range=7)
class Arrow(Projectile):
    def on_hit(self, ctx: Context, target: Wolf) -> None:
        self.emit("hit")
        target.hurt(ctx)

    def on_hit_wall(self, ctx: Context, x: int, y: int) -> None:
        self.emit("missed")


@realm.avatar("hero", schema=SCHEMA, linger_s=0.4)
class Hero(Avatar, Holder):
    speed = 20.0
    gold: Counted[int] = own(200)
    minted: int = 200
    wounds: int = nearby(0, fast=True)

    def hurt(self, ctx: Context) -> None:
        self.wounds += 1

    def on_enter_area(self, ctx: Context, area: MapObject) -> None:
        self.wounds = 0

    def on_delete(self, ctx: Context) -> None:
        leave_to_vault(ctx, self)

    def require_land(self) -> None:
        """Keep gold out of instances, which are reset."""
        if self.map != "land":
            raise Refused("not_here")

    @method("realm.jump", fast=True)
    def jump(self, ctx: Context, dice: int) -> None:
        self.teleport(near_corner(dice), map="land", instance="")

    @method("realm.attack", fast=True)
    def attack(self, ctx: Context, dice: int) -> None:
        wolf = self.nearest(Wolf, 8)
        if wolf and dice % 2:
            self.send(wolf, wolf.hurt)
        else:
            x, y = wolf.position if wolf else near_corner(dice)
            self.launch(Arrow, toward=(x + 0.013, y))
        self.emit("shout", radius=6)

    @method("realm.visit")
    def visit(self, ctx: Context, key: str, dice: int) -> None:
        stamp(self, key)
        if (home := Home.of(self)) is not None:
            home.wallpaper = dice
        name = f"home{dice % 3}"
        if dice % 3 == 0:
            ctx.call(ctx.objects.named(Home, name), Home.claim, owner=self.user)
        self.teleport((4, 4), map="home", instance=name)

    @method("realm.dig")
    def dig(self, ctx: Context, dice: int) -> None:
        if self.map == MINE:
            self.tiles.set_tile("floor", CORNER - 2 + dice % 4, 9 + dice % 3, ROCK)
        else:
            self.teleport((CORNER - 2, 10), map=MINE, instance="shaft" if dice % 3 == 0 else "")

    @method("realm.build")
    def build(self, ctx: Context, key: str, dice: int) -> None:
        """Build or demolish on both sides of a border. A wall holds one gold."""
        self.require_land()
        stamp(self, key)
        y = CORNER - 2 + dice % 4
        for x in (CORNER - 1, CORNER):
            is_wall = self.tiles.tile("ground", x, y) == WALL
            self.tiles.set_tile("ground", x, y, GRASS if is_wall else WALL)
            self.gold += 1 if is_wall else -1
        if dice % 3 == 0 and self.tiles.find_path(28.5, 31.5, 36.5, 31.5) is None:
            raise Refused("blocks_the_path")

    @method("realm.door")
    def door(self, ctx: Context, key: str, dice: int) -> None:
        self.require_land()
        stamp(self, key)
        x, y = CORNER - 1, CORNER + 3 + dice % 2
        if (door := self.tiles.entity_at(x, y)) is not None:
            ctx.call(self, self.toggle, door=door, then=self.toggled)
        else:
            self.spawn(Door, at=(x, y))

    def toggle(self, ctx: Context, door: Door) -> None:
        door.is_closed = not door.is_closed

    def toggled(self, ctx: Context, result: Result) -> None:
        ctx.call(realm.state, Sky.turn)

    @method("realm.drop")
    def drop(self, ctx: Context, key: str, dice: int) -> None:
        self.require_land()
        stamp(self, key)
        loot = self.spawn(Loot)
        transfer(self, loot, dice)
        self.track([loot, *self.neighbors(Hero, 8)])
        ctx.timer("roll", on=loot).set(Loot.roll, after_s=0.2, dice=dice)
        if dice % 3 == 0:
            ctx.timer("decay", on=loot).set(Loot.decay, after_s=dice % 20 / 10)

    @method("realm.take")
    def take(self, ctx: Context, loot: Loot, key: str, dice: int) -> None:
        stamp(self, key)
        add_estate(self, take_estate(loot))
        loot.remove()

    @method("realm.swap")
    def swap(self, ctx: Context, others: list[Holder], key: str, dice: int) -> None:
        trades.swap(ctx, self, others, key, dice)

    @method("realm.call")
    def call(self, ctx: Context, to: Ref[Holder], key: str, dice: int) -> Reply | None:
        return promises.call(ctx, self, to, key, dice)

    @method("realm.timer")
    def timer(self, ctx: Context, to: Ref[Player], key: str, dice: int) -> None:
        promises.timer(ctx, self, to, key, dice)

    @method("realm.job")
    def job(self, ctx: Context, key: str, dice: int) -> Reply | None:
        return promises.job(ctx, self, key, dice)

    @method("realm.sweep")
    def sweep(self, ctx: Context, key: str, dice: int) -> None:
        stamp(self, key)
        ctx.each(Hero, promises.visit, then=promises.swept, key=key)
