"""A world in which players own farms, which are instances."""

from functools import cache
from math import inf

from connserver import Context, Object, Plugin, Ref, method, shared
from connserver.world import Avatar, Entity, Instance, NewChunk, TileMap, World, WorldState, nearby

KEPT_S = 5


@cache
def game(ground=1, has_state=True, kept_s=KEPT_S, size=40):
    plugin = Plugin("game", "1.0")

    def make(chunk: NewChunk) -> None:
        chunk.set_tile("ground", chunk.left + 3, chunk.top + 3, ground)

    @plugin.kind("sky")
    class Sky(WorldState):
        day: int = shared(7)

    maps = {"town": TileMap.empty(8, 8), "farm": TileMap.generated(make, size, size, start=(1, 1))}
    land = World(plugin, "land", maps, instance_kept_s=kept_s, state=Sky, sight=4)

    class Farm(Instance):
        title: str = shared("")
        eggs: int = 0
        starts: int = 0

        def on_start(self, ctx: Context) -> None:
            self.starts += 1

    if has_state:
        land.instance("farm")(Farm)

    @land.entity("sign")
    class Sign(Entity):
        text: str = nearby("")

    @land.avatar("farmer", linger_s=0)
    class Farmer(Avatar):
        eggs: int = 0

        @method("land.claim")
        def claim(self, ctx: Context, name: str):
            return ctx.call(ctx.objects.named(Farm, name), Farm.claim, owner=self.user)

        @method("land.write")
        def write(self, ctx: Context, text: str) -> None:
            self.spawn(Sign, text=text)
            self.tiles.set_tile("ground", 2, 2, 9)

        @method("land.collect")
        def collect(self, ctx: Context, title: str = "", leaves_to: str = "") -> bool:
            if leaves_to:
                self.teleport(map="farm", instance=leaves_to)
            if farm := Farm.of(self):
                farm.eggs, farm.title, self.eggs = farm.eggs + 1, title, self.eggs - 1
            return farm is not None

        @method("land.enter")
        def enter(self, ctx: Context, farm: Farm if has_state else Sign) -> None:
            self.teleport(map="farm", instance=farm.named)

        @method("land.reach")
        def reach(self, ctx: Context, sign: Sign) -> list[bool]:
            return [self.distance_to(sign) < inf, self.can_see(sign), self.follow(sign)]

    @plugin.method("game.give")
    def give(ctx: Context, me: Object, farm: Farm if has_state else Sign, to: Ref[Object] | None) -> None:
        farm.owner = to

    @plugin.method("game.clear")
    def clear(ctx: Context, me: Object, name: str) -> None:
        land.clear_instance("farm", name)

    @plugin.method("me.delete")
    def delete(ctx: Context, me: Object) -> None:
        ctx.erase_user(me)

    @plugin.method("me.export")
    def export(ctx: Context, me: Object):
        return ctx.export_user(me)

    return plugin


class Player:
    def __init__(self, world, name):
        self.world, self.client = world, world.login(name)
        self.view = self.client.world("land")
        self.id, self.user = self.view.me["id"], world.fields(self.view)["user"]

    def do(self, method, **fields):
        reply = (self.view if method.startswith("land.") else self.client).call(method, **fields)
        assert reply["status"] == 0, reply
        self.world.advance(0.2)
        return reply.get("result", reply)

    def visit(self, name):
        self.world.place(self.view, map="farm" if name else "town", instance=name)
        self.world.advance(0.3)
        return self

    def settle(self, name):
        self.do("land.claim", name=name)
        self.visit(name).do("land.write", text="mine")
        return self.visit("")


def farm(world):
    ((oid, fields),) = world.all("farm").items()
    return {**fields, "id": oid}
