"""What simulated clients ask for: what is done twice, or left out, shows."""

from math import inf

from connserver import Context, Counted, Object, Plugin, Refused, Reply, Result
from connserver.plugin import Member, RoomObject, method, shared

plugin = Plugin("simulation", version="1.0.0")

GOLD = 100


@plugin.kind("purse")
class Purse(Object):
    value: int = 0
    gold: Counted[int] = GOLD
    rung: int = 0
    bought: int = 0


@plugin.kind("clock", index=["running"])
class Clock(Object):
    running: bool = True
    ticks: int = 0


# --- a counter ---


@plugin.method("sim.add")
def add(ctx: Context, me: Purse) -> dict[str, object]:
    me.value += 1
    return {"value": me.value}


@plugin.method("sim.get")
def get(ctx: Context, me: Purse) -> dict[str, object]:
    return {"value": me.value}


# --- a refusal that a later addition would turn into a success ---


@plugin.method("sim.buy")
def buy(ctx: Context, me: Purse) -> None:
    if me.value % 2 == 0:
        raise Refused("sim.even")
    me.bought += 1


# --- gold, mostly to another group; an odd sum is refused and comes back ---


@plugin.method("sim.give")
def give(ctx: Context, me: Purse, to: str, gold: int) -> Reply:
    me.gold -= gold
    return ctx.call(ctx.objects.user(to), take, gold=gold, then=given)


@plugin.internal
def take(ctx: Context, me: Purse, gold: int) -> dict[str, object]:
    if gold % 2:
        raise Refused("sim.odd")
    me.gold += gold
    ctx.tell(me, "sim.took", gold=gold)
    return {"gold": gold}


@plugin.internal
def given(ctx: Context, me: Purse, result: Result, gold: int) -> Result:
    if not result.ok:
        me.gold += gold
    return result


# --- a continuation that fails: it is parked, never dropped ---


@plugin.method("sim.spill")
def spill(ctx: Context, me: Purse, to: str) -> Reply:
    return ctx.call(ctx.objects.user(to), take, gold=0, then=slip)


@plugin.internal
def slip(ctx: Context, me: Purse, result: Result) -> None:
    raise RuntimeError("slipped")


# --- a room with a state: its members mark, and see what all have marked ---


@plugin.room("board", kept_s=inf)
class Board(RoomObject):
    marks: dict[str, int] = shared({})

    def on_join(self, ctx: Context, member: Member) -> None:
        self.marks.setdefault(member.key, 0)

    @method("board.mark")
    def mark(self, ctx: Context, member: Member) -> dict[str, object]:
        self.marks[member.key] += 1
        return {"marks": self.marks[member.key]}


# --- timers and ticks ---


@plugin.method("sim.bell")
def bell(ctx: Context, me: Purse, item: int, to: str = "") -> None:
    timer = ctx.timer(f"bell-{item}")
    if to:
        timer.set(toll, every_s=0.2, item=item, other=ctx.objects.user(to), until=ctx.now + 0.4)
    else:
        timer.set(ring, after_s=0.4, item=item)


@plugin.internal
def toll(ctx: Context, me: Purse, other: Purse, item: int, until: float) -> None:
    """Pay a coin into a borrowed purse at each run, and ring at the last."""
    me.gold -= 1
    other.gold += 1
    if ctx.now >= until:
        ctx.timer(f"bell-{item}").cancel()
        ring(ctx, me, item)


@plugin.internal
def ring(ctx: Context, me: Purse, item: int) -> None:
    me.rung += 1
    ctx.tell(me, "sim.rang", item=item)


@plugin.method("sim.wind")
def wind(ctx: Context, me: Purse) -> None:
    ctx.objects.create(Clock, near=me)


@plugin.every(hz=2, kind=Clock, where={"running": True})
def tick(ctx: Context) -> None:
    for clock in ctx.objects.where(Clock, running=True):
        clock.ticks += 1
