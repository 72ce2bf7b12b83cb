"""A plugin for tests whose replies show whether each call ran exactly once."""

from connserver import Context, Member, Object, Plugin, Refused, RoomObject, method, shared

plugin = Plugin("counter", version="1.0.0")


@plugin.kind("counter")
class Counter(Object):
    value: int = 0


@plugin.method("counter.add")
def add(ctx: Context, me: Counter) -> dict[str, int]:
    me.value += 1
    return {"value": me.value}


@plugin.method("counter.get")
def get(ctx: Context, me: Counter) -> dict[str, int]:
    return {"value": me.value}


@plugin.method("counter.refuse")
def refuse(ctx: Context, me: Counter) -> None:
    me.value += 1000
    raise Refused("counter.no", "this is always refused")


@plugin.method("counter.tell")
def tell(ctx: Context, me: Counter, text: str) -> None:
    ctx.tell(me, "counter.told", text=text)


@plugin.method("counter.cheat")
def cheat(ctx: Context, me: Counter, events: int) -> dict[str, int]:
    for _ in range(events):
        ctx.tell(me, "counter.told", text="x" * 10_000)
    ctx.tell(me, "counter.told", text="cheating")
    ctx.kick(me)
    return {"value": me.value}


@plugin.method("counter.seldom", rate_hz=4)
def seldom(ctx: Context, me: Counter) -> dict[str, int]:
    me.value += 1
    return {"value": me.value}


@plugin.method("counter.enter")
def enter(ctx: Context, me: Counter, room: str) -> None:
    ctx.room(room).join(me)


@plugin.room("table")
class Table(RoomObject):
    cards: list[int] = shared([])
    seats: list[int] = shared([])
    seat_of: dict[str, int] = {}

    def on_join(self, ctx: Context, member: Member, seat: int) -> None:
        self.seats.append(seat)
        self.seat_of[member.key] = seat

    @method("table.play")
    def play(self, ctx: Context, member: Member, card: int) -> int:
        self.cards.append(card)
        return self.seat_of[member.key]

    @method("table.deal")
    def deal(self, ctx: Context, member: Member, count: int) -> None:
        self.cards = list(range(count))


@plugin.room("pair", members=(2, 2), by=["mode"])
class Pair(RoomObject):
    mode: str = "any"
    keys: list[str] = shared([])
    began: bool = shared(False)

    def on_join(self, ctx: Context, member: Member) -> None:
        self.keys.append(member.key)

    def on_start(self, ctx: Context) -> None:
        self.began = True
