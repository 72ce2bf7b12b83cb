"""A table with stakes, a real-time arena, and a bot in a plain room."""

from typing import Any, Literal, TypedDict

from connserver import Context, Counted, Member, Object, Result, RoomObject, every, method, shared, transient
from connserver.cluster.feature_levels import FeatureLevel
from connserver.parts import RoomList

from .ledger import (
    SCHEMA,
    Holder,
    Item,
    Player,
    leave_to_vault,
    new_item,
    plugin,
    stamp,
    transfer,
    verify_item,
)

tables = RoomList(plugin, "tables", by="mode")


class Clue(TypedDict):
    dice: int
    audience: str


@plugin.room("table", members=(2, 3), by=["mode"], wait_s=0.4, schema=SCHEMA, search=["gold"])
class Table(RoomObject, Holder):
    mode: str = "calm"
    gold: Counted[int] = shared(0)
    items: Counted[dict[str, Item]] = shared({})
    hands: dict[str, list[int]] = shared({}, owner=True)
    notes: list[int] = shared([], roles=["moderator"])
    sides: dict[str, Literal["#0", "#1"]] = shared({}, teams=True)
    clues: dict[str, Clue] = shared({}, seen_by="audience")
    marks: dict[str, Clue] = shared({}, fast=True, seen_by="audience")
    ends: float = shared(0.0, deadline=True)

    def on_join(self, ctx: Context, member: Member) -> None:
        self.hands[member.key] = []

    def on_watch(self, ctx: Context, member: Member) -> None:
        pass

    def on_lost(self, ctx: Context, member: Member) -> None:
        self.notes.append(0)

    def on_back(self, ctx: Context, member: Member) -> None:
        self.notes.append(1)

    def on_leave(self, ctx: Context, member: Member) -> None:
        self.hands.pop(member.key, None)
        ctx.call(self, self.pay_out, player=member.user, then=self.paid)

    def on_start(self, ctx: Context) -> None:
        tables.show(ctx, self, mode=self.mode)
        if self.mode == "rush":
            self.ends = ctx.now + 1.5
            ctx.timer("end").set(self.finish, after_s=1.5)

    def on_end(self, ctx: Context) -> None:
        tables.hide(ctx, self)
        leave_to_vault(ctx, self)

    def pay_out(self, ctx: Context, player: Player) -> None:
        transfer(self, player, 1)

    def paid(self, ctx: Context, result: Result) -> None:
        """Accept that the player may have been erased."""

    def finish(self, ctx: Context) -> None:
        ctx.room().close()

    @method("table.stake")
    def stake(self, ctx: Context, member: Member, player: Player, key: str, dice: int) -> None:
        stamp(player, key)
        transfer(player, self, dice)
        self.hands.setdefault(member.key, []).append(dice)
        ctx.room().send(staked=dice)
        side = self.sides[member.key] = "#0" if dice % 2 else "#1"
        self.clues[f"c{dice % 5}"] = self.marks[f"m{dice % 3}"] = {"dice": dice, "audience": side}
        ctx.room().send_to(side, whisper=[key for key in self.sides if self.sides[key] == side])
        if dice % 11 == 0:
            ctx.room().leave(member.user)

    @method("table.lock")
    def lock(self, ctx: Context, member: Member, dice: int) -> None:
        if dice % 2 and ctx.level >= FeatureLevel.SAFE_RULES:
            ctx.room().lock()
        else:
            ctx.room().unlock()

    @method("table.show")
    def show(self, ctx: Context, member: Member) -> dict[str, Any]:
        hands = {key: hand for key, hand in self.hands.items() if key == member.key}
        side = self.sides.get(member.key)
        hidden = {
            name: {key: {"dice": clue["dice"]} for key, clue in clues.items() if clue["audience"] == side}
            for name, clues in (("clues", self.clues), ("marks", self.marks))
        }
        return {"shared": {"gold": self.gold, "items": self.items, "hands": hands, **hidden}}


class Point(TypedDict):
    x: float
    y: float


@plugin.room("arena", members=(1, 8), send_hz=10)
class Arena(RoomObject):
    hits: int = shared(0)
    ships: dict[str, Point] = shared({}, fast=True, rewind_s=0.5)
    pawns: dict[str, Point] = shared({}, fast=True, at=("x", "y"))
    fuel: dict[str, int] = transient({})
    cargo: dict[str, Item] = transient({})

    def on_create(self, ctx: Context) -> None:
        self.pawns = {f"rock{number}": {"x": 3.0 * number, "y": 1.0} for number in range(20)}

    def on_join(self, ctx: Context, member: Member) -> None:
        self.ships[member.key] = {"x": 0.0, "y": 0.0}
        self.pawns[member.key] = {"x": 0.0, "y": 0.0}
        self.cargo[member.key] = new_item()
        ctx.follow("pawns", member.key, 10)

    def on_leave(self, ctx: Context, member: Member) -> None:
        for entries in (self.ships, self.pawns, self.fuel, self.cargo):
            entries.pop(member.key, None)

    @method("arena.step", fast=True, step_hz=20)
    def step(self, ctx: Context, member: Member, dice: int) -> None:
        self.ships[member.key]["y"] += 0.5
        self.fuel[member.key] = dice % 12

    @method("arena.fire", fast=True, rate_hz=5)
    def fire(self, ctx: Context, member: Member, dice: int) -> None:
        verify_item(self.cargo[member.key])
        self.hits += sum(ship["x"] > dice % 9 for ship in ctx.rewind("ships").values())
        ctx.room().update(f"flash{dice % 3}", dice, at=(dice % 40, 0))
        if dice % 4 == 0:
            ctx.view((dice % 40, 0), 8)

    @every(hz=10)
    def tick(self, ctx: Context) -> None:
        for key, fuel in self.fuel.items():
            if fuel:
                self.fuel[key] -= 1
                self.ships[key]["x"] += 1.0
                self.pawns[key]["x"] += 2.0

    @method("arena.show")
    def show(self, ctx: Context, member: Member) -> dict[str, Any]:
        return {"shared": {"hits": self.hits, "ships": self.ships}}


@plugin.method("rooms.summon")
def summon(ctx: Context, me: Player, dice: int) -> None:
    parrot = ctx.bot("parrot")
    parrot.join("plaza", hears=repeat)
    parrot.send("plaza", text="hello")
    parrot.update("plaza", "perch", dice)
    if dice % 4 == 0:
        parrot.leave("plaza")
    if dice % 4 == 1:
        parrot.remove()


@plugin.internal
def repeat(ctx: Context, me: Object, room: str, fields: dict[str, Any]) -> None:
    ctx.room(room).send(text=fields["text"])
