"""A world whose heroes carry gold and items around the corner at which four zones meet.

Every monster drops coins and an item, and reports that to the mint. So at rest, the heroes and the loot have
exactly what the heroes started with and what the mint has recorded. Heroes also build walls along the
borders, each for one piece of wood.
"""

from connserver import Context, Object, Plugin, Reply, Result, method
from connserver.world import Avatar, Entity, TileMap, World, nearby, own

PURSE = 100
DROP = 5
CORNER = 32
WOOD = 10
GRASS, WALL = b".#"
LAIRS = {(CORNER + dx, CORNER + dy) for dx in (-3, 2) for dy in (-3, 2)}

plugin = Plugin("border", "1.0.0")
rows = ["".join("m" if (x, y) in LAIRS else "." for x in range(2 * CORNER)) for y in range(2 * CORNER)]
tiles = TileMap.from_text("\n".join(rows), objects={"m": "monster"})
world = World(plugin, "realm", tiles, zone_size=CORNER, sight=8, editable=True)


@plugin.kind("mint")
class Mint(Object):
    items: list[str] = []


@plugin.internal(create=True)
def record_drop(ctx: Context, me: Mint, item: str) -> None:
    me.items.append(item)


@world.entity("loot")
class Loot(Entity):
    gold: int = 0
    items: list[str] = []

    def lift(self, ctx: Context) -> dict:
        self.remove()
        return {"gold": self.gold, "items": self.items}


@world.entity("monster", respawn_s=0.5)
class Monster(Entity):
    def think(self, ctx: Context) -> float:
        self.wander(10, speed=10)
        return 0.5

    def die(self, ctx: Context) -> None:
        self.remove()
        self.spawn(Loot, gold=DROP, items=[self.ref])
        ctx.call(ctx.objects.named(Mint, "mint"), record_drop, item=self.ref)


@world.avatar("hero", linger_s=0.5)
class Hero(Avatar):
    speed = 20.0
    name: str = nearby("")
    gold: int = own(PURSE)
    wood: int = WOOD
    changed_tiles: int = 0
    items: list[str] = []

    def on_spawn(self, ctx: Context) -> None:
        self.name = ctx.user_name

    @method("realm.hit", fast=True)
    def hit(self, ctx: Context) -> None:
        if monster := self.nearest(Monster, 8):
            self.send(monster, monster.die)

    @method("realm.take", fast=True)
    def take(self, ctx: Context) -> Reply | None:
        loot = self.nearest(Loot, 8)
        return loot and ctx.call(loot, Loot.lift, then=self.pocket)

    def pocket(self, ctx: Context, result: Result) -> None:
        if result.ok:
            self.receive(ctx, result["gold"], result["items"])

    @method("realm.give", fast=True)
    def give(self, ctx: Context, to: str) -> Reply:
        gold, items = self.gold // 3, self.items[:2]
        self.gold -= gold
        del self.items[:2]
        return ctx.call(
            world.avatar_of(ctx.objects.user(to)), Hero.receive, then=self.settle, gold=gold, items=items
        )

    def receive(self, ctx: Context, gold: int, items: list[str]) -> None:
        self.gold += gold
        self.items += items

    def settle(self, ctx: Context, gold: int, items: list[str], result: Result) -> None:
        if not result.ok:
            self.receive(ctx, gold, items)

    @method("realm.build", fast=True)
    def build(self, ctx: Context, tiles: list[list[int]]) -> None:
        """Demolish the walls on these tiles, and build on the others."""
        for x, y in tiles:
            is_wall = self.tiles.tile("ground", x, y) == WALL
            if is_wall or self.wood:
                self.tiles.set_tile("ground", x, y, GRASS if is_wall else WALL)
                self.wood += 1 if is_wall else -1
                self.changed_tiles += 1

    @method("realm.jump", fast=True)
    def jump(self, ctx: Context, x: float, y: float) -> None:
        self.teleport((x, y))
