"""A game for the tests of `TestWorld` itself: notes between users, and a world with several zones."""

from connserver import Context, Object, Plugin, Ref, Reply, Result, method
from connserver.world import Avatar, Entity, TileMap, World, nearby

plugin = Plugin("game", "1.0")
land = World(plugin, "land", {"field": TileMap.empty(512, 512), "cave": TileMap.empty(16, 16)})
CORNERS = [(20.0, 20.0), (490.0, 20.0), (20.0, 490.0), (490.0, 490.0)]


@plugin.kind("player")
class Player(Object):
    notes: list[str] = []
    times: list[float] = []


@plugin.internal
def note(ctx: Context, me: Player, text: str) -> str:
    me.notes.append(text)
    me.times.append(ctx.now)
    return text


@plugin.method("game.tell")
def tell(ctx: Context, me: Player, to: Ref[Player], text: str) -> Reply:
    for character in text[:-1]:
        ctx.call(to, note, text=character)
    return ctx.call(to, note, text=text[-1])


@plugin.internal
def remind(ctx: Context, me: Player, to: Ref[Player]) -> None:
    ctx.call(to, note, text=str(ctx.now))


@plugin.method("game.remind")
def remind_later(ctx: Context, me: Player, to: Ref[Player]) -> None:
    ctx.timer("reminder").set(remind, after_s=1, to=to)


@plugin.method("game.post")
def post(ctx: Context, me: Player, to: list[Ref[Player]], text: str) -> None:
    """Replies before the notes have arrived, and keeps a copy of each that has."""
    for character in text:
        for other in to:
            ctx.call(other, note, then=echoed, text=character)


@plugin.background
def echo(text: str) -> str:
    return text


@plugin.internal
def echoed(ctx: Context, me: Player, result: Result, text: str) -> None:
    if result.ok:
        me.notes.append(text)


@plugin.method("game.jobs")
def jobs(ctx: Context, me: Player) -> None:
    for text in "ab":
        ctx.background(echo, then=echoed, text=text)


@land.entity("wolf")
class Wolf(Entity):
    hp: int = nearby(5)
    spawns: int = 0
    master: Ref[Object] | None = None

    def on_spawn(self, ctx: Context) -> None:
        self.spawns += 1

    def hurt(self, ctx: Context) -> None:
        self.hp -= 1


@land.avatar("hero")
class Hero(Avatar):
    @method("land.curse")
    def curse(self, ctx: Context, wolf: Ref[Wolf]) -> Reply:
        return ctx.call(wolf, Wolf.hurt)
