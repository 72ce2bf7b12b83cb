"""Players who own things. `scripts/bench/million` writes the same objects directly into the archive."""

from connserver import Context, Object, Plugin, Result

plugin = Plugin("armory", version="1.0.0")


@plugin.kind("player", index=["guild"])
class Player(Object):
    gold: int = 0
    level: int = 1
    guild: str = ""


@plugin.kind("thing")
class Thing(Object):
    owner: str = ""
    what: str = ""
    level: int = 1
    wear: float = 0.0


@plugin.method("armory.earn")
def earn(ctx: Context, me: Player) -> dict[str, int]:
    me.gold += 1
    ctx.timer("wages").set(pay, after_s=86_400, gold=10)
    return {"gold": me.gold}


@plugin.internal
def pay(ctx: Context, me: Player, gold: int) -> None:
    me.gold += gold


@plugin.method("armory.write_diary")
def write_diary(ctx: Context, me: Player, size: int) -> None:
    """Fill the log without adding to the world."""
    ctx.timer("diary").set(read_diary, after_s=86_400, text=ctx.random.randbytes(size))


@plugin.internal
def read_diary(ctx: Context, me: Player, text: bytes) -> None:
    me.level += 1


@plugin.method("armory.inspect")
def inspect_all(ctx: Context, me: Player) -> None:
    ctx.each(Thing, inspect, then=inspected)


@plugin.internal
def inspect(ctx: Context, me: Thing) -> int:
    return me.level


@plugin.internal
def inspected(ctx: Context, me: Player, result: Result) -> None:
    ctx.tell(me, "armory.inspected", things=result["objects"] - result["failed"])
