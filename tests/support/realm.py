"""A small game for the tests of worlds: heroes who carry gold, monsters that drop it, and a cave."""

from dataclasses import dataclass
from functools import cache
from types import SimpleNamespace

from connserver import Context, Counted, Object, Plugin, Ref, Refused, Result, method, transient
from connserver.world import Avatar, Entity, MapObject, TileMap, World, nearby, own

ZONE = 32
SIGHT = 8
LOOT = 5
PURSE = 100


def field(width=64, height=64, **objects):
    """An open map. `objects` maps a type to its tiles."""
    rows = [["."] * width for _ in range(height)]
    symbols = dict(zip(objects, "abcdefgh", strict=False))
    for kind, tiles in objects.items():
        for x, y in tiles:
            rows[y][x] = symbols[kind]
    text = "\n".join(map("".join, rows))
    return TileMap.from_text(text, objects={symbol: kind for kind, symbol in symbols.items()})


@dataclass
class Options:
    respawn_s: float | None = 5
    linger_s: float = 2
    roams: bool = False
    has_cave: bool = True


def realm(tiles=None, *, options=None, **world_options):
    """Return a namespace with a new `plugin`, its `world` and its classes."""
    options = options or Options()
    plugin = Plugin("game", "1")
    maps = {"land": tiles or field(start=[(10, 10)]), "cave": field(16, 16, start=[(2, 2)], monster=[(4, 4)])}
    if not options.has_cave:
        del maps["cave"]
    world = World(plugin, "realm", maps, **{"zone_size": ZONE, "sight": SIGHT, **world_options})
    calls = []

    @plugin.kind("player")
    class Player(Object):
        kills: int = 0
        banned: bool = False

    class Fighter(Entity):
        hp: int = nearby(100, fast=True)

        def hurt(self, ctx: Context, by: Ref[Object], damage: int) -> None:
            self.hp -= damage

    @world.entity("loot", lasts_s=600)
    class Loot(Entity):
        gold: Counted[int] = nearby(0)

        def lift(self, ctx: Context) -> int:
            self.remove()
            return self.gold

    @world.entity("monster", respawn_s=options.respawn_s)
    class Monster(Fighter):
        hp = 10
        secret: str = "hidden"

        def think(self, ctx: Context) -> float:
            calls.append(self.ref)
            if options.roams:
                hero = self.nearest(Hero, 4)
                self.follow(hero, speed=3) if hero else self.wander(8, speed=3)
            return 1.0

        def hurt(self, ctx: Context, by: Ref[Object], damage: int) -> None:
            self.hp -= damage
            if self.hp <= 0:
                self.remove()
                self.spawn(Loot, gold=LOOT)
                if hero := self.find(by, Hero):
                    ctx.call(hero.user, count_kill)
                ctx.call(ctx.objects.named(Mint, "mint"), mint)

    @world.avatar("hero", linger_s=options.linger_s)
    class Hero(Fighter, Avatar):
        name: str = nearby("")
        gold: Counted[int] = own(PURSE)
        rings: int = own(0)
        visits: list[str] = own([])
        joins: int = 0
        leaves: int = 0
        mood: str = transient("calm")

        def on_spawn(self, ctx: Context) -> None:
            self.name = ctx.user_name

        def on_join(self, ctx: Context) -> None:
            if ctx.objects.get(self.user).banned:
                raise Refused("banned")
            self.joins += 1

        def on_leave(self, ctx: Context) -> None:
            self.leaves += 1

        def on_enter_area(self, ctx: Context, area: MapObject) -> None:
            if area.type == "portal":
                self.teleport(map="cave", instance=self.name)
            elif area.type == "shrine":
                self.visits.append("in")

        def on_exit_area(self, ctx: Context, area: MapObject) -> None:
            if area.type == "shrine":
                self.visits.append("out")

        @method("realm.hit", fast=True)
        def hit(self, ctx: Context, target: Ref[Object], damage: int = 10) -> None:
            if foe := self.find(target, Fighter):
                self.send(foe, foe.hurt, by=self, damage=damage)

        @method("realm.say", fast=True)
        def say(self, ctx: Context, text: str, radius: float | None = None) -> None:
            self.emit("said", text=text, radius=radius)

        @method("realm.take", fast=True)
        def take(self, ctx: Context, loot: Ref[Object]):
            return ctx.call(loot, Loot.lift, then=self.pocket)

        def pocket(self, ctx: Context, result: Result) -> Result:
            if result.ok:
                self.gold += result.value["result"]
            return result

        @method("realm.give", fast=True)
        def give(self, ctx: Context, to: Ref[Object], gold: int):
            if not 0 < gold <= self.gold:
                raise Refused("poor")
            self.gold -= gold
            return ctx.call(to, Hero.receive, then=self.settle, gold=gold)

        def receive(self, ctx: Context, gold: int) -> None:
            self.gold += gold

        def settle(self, ctx: Context, gold: int, result: Result) -> Result:
            if not result.ok:
                self.gold += gold
            return result

        @method("realm.jump", fast=True)
        def jump(self, ctx: Context, x: float, y: float, map: str = "", instance: str = "") -> None:
            self.teleport((x, y), map=map, instance=instance)

        @method("realm.drop")
        def drop(self, ctx: Context, gold: int) -> Ref[Object]:
            self.gold -= gold
            return self.spawn(Loot, gold=gold).ref

        @method("realm.alarm")
        def alarm(self, ctx: Context, after_s: float) -> None:
            ctx.timer("alarm", self).set(self.ring, after_s=after_s)

        def ring(self, ctx: Context) -> None:
            self.rings += 1

        @method("realm.run")
        def run(self, ctx: Context, script: str):
            return scripts[script](self, ctx)

    @plugin.kind("mint")
    class Mint(Object):
        minted: int = 0

    @plugin.internal(create=True)
    def mint(ctx: Context, me: Mint) -> None:
        me.minted += LOOT

    @plugin.internal
    def count_kill(ctx: Context, me: Player) -> None:
        me.kills += 1

    @plugin.method("game.run")
    def run(ctx: Context, me: Player, script: str):
        return scripts[script](me, ctx)

    scripts = {}
    return SimpleNamespace(
        plugin=plugin, world=world, Hero=Hero, Monster=Monster, Loot=Loot, scripts=scripts, calls=calls
    )


_cached_realm = cache(realm)


def shared_realm(tiles=None):
    """Return a `realm` for `assembled_world`, without scripts or calls. Tests must not modify its classes."""
    game = _cached_realm(tiles)
    game.scripts.clear()
    game.calls.clear()
    return game


def total_gold(world):
    """The gold of all heroes and loot, less what monsters have dropped."""
    held = sum(each["gold"] for kind in ("hero", "loot") for each in world.all(kind).values())
    return held - sum(mint["minted"] for mint in world.all("mint").values())


def record_frames(view):
    """Return a list that collects the frames which a view receives from now on."""
    frames, receive = [], view._receive
    view._receive = lambda frame: (frames.append(frame), receive(frame))
    return frames


def enter(world, name, at=None):
    """Log in, join the world, and teleport to a point."""
    view = world.login(name).world("realm")
    if at is not None:
        view.input("realm.jump", x=at[0], y=at[1])
    world.advance(0.5)
    return view
