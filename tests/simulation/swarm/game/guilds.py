"""Objects with methods of their own, which are created, searched for and deleted."""

from typing import Any

from connserver import Context, Object, Page, Reply, method, name_key

from .community import profiles
from .ledger import SCHEMA, Holder, Player, add_estate, leave_to_vault, plugin, stamp, take_estate, transfer
from .release import EDITS

LOT_INDEXES = ["gold", "seller", ("seller", "gold")] if "gems" in EDITS else ["gold", "seller"]


@plugin.kind("clan" if "names" in EDITS else "guild", schema=SCHEMA, search=["gold"], reuse_names=True)
class Guild(Holder):
    def listing(self, ctx: Context) -> list[Any]:
        return [self.gold, str(self.ref)]

    @method("guilds.donate", create=True, target="guild")
    def donate(self, ctx: Context, caller: Player, key: str, dice: int) -> None:
        stamp(caller, key)
        transfer(caller, self, dice)
        if dice % 3 == 0:
            ctx.timer("wage").set(pay_wage, every_s=0.3, player=caller)


@plugin.internal
def pay_wage(ctx: Context, me: Guild, player: Player) -> None:
    transfer(me, player, 1)
    if ctx.random.random() < 0.6:
        ctx.timer("wage").cancel()


@plugin.method("guilds.plunder")
def plunder(ctx: Context, me: Player, guild: Guild, key: str, dice: int) -> None:
    stamp(me, key)
    add_estate(me, take_estate(guild))
    ctx.objects.delete(guild)


@plugin.kind("dynasty" if "names" in EDITS else "house")
class House(Object):
    """A guild whose name is used once. Reusing it would repeat the stamp of its founding."""

    is_founded: bool = False

    @method("guilds.found", create=True, target=lambda ctx, me, title: name_key(title))
    def found(self, ctx: Context, caller: Player, key: str, dice: int) -> None:
        stamp(caller, key)
        if not self.is_founded:
            self.is_founded = True
            stamp(caller, f"founding of {self.named}")


@plugin.method("guilds.disband")
def disband(ctx: Context, me: Player, house: House, key: str, dice: int) -> None:
    stamp(me, key)
    ctx.objects.delete(house)


@plugin.kind("lot", schema=SCHEMA, search=[*LOT_INDEXES, "seller.words"], index=["state", "gold"])
class Lot(Holder):
    seller: str = ""
    state: str = "new"

    def listing(self, ctx: Context) -> list[Any]:
        return [self.gold, str(self.ref)]

    @method("guilds.buy", target="lot")
    def buy(self, ctx: Context, caller: Player, key: str, dice: int) -> None:
        plunder(ctx, caller, self, key, dice)
        assert profiles.of(ctx, caller)["name"]  # this can roll the handler back and start it over

    def expire(self, ctx: Context) -> None:
        leave_to_vault(ctx, self)
        ctx.objects.delete(self)


@plugin.method("guilds.sell")
def sell(ctx: Context, me: Player, key: str, dice: int) -> None:
    stamp(me, key)
    lot = ctx.objects.create(Lot, seller=f"Stall {dice % 2}")
    transfer(me, lot, dice)
    if dice % 3 == 0:
        ctx.timer("expiry", on=lot).set(lot.expire, after_s=dice % 20 / 10)
    prices = [each.gold for each in ctx.objects.query(Lot, where={"gold >=": 0}, order_by="gold")]
    scanned = [each.gold for state in ("new", "open") for each in ctx.objects.where(Lot, state=state)]
    assert prices == sorted(scanned), f"two indexes disagree: {prices} and {scanned}"


@plugin.every(hz=2, kind=Lot, where={"state": "new"})
def open_lot(ctx: Context, me: Lot) -> None:
    me.state = "open"


@plugin.method("guilds.search")
def search(ctx: Context, me: Player, kind: str, after: str | None = None) -> Reply[Page[list[Any]]]:
    searched = {"player": Player, "guild": Guild, "lot": Lot}[kind]
    where = {"seller.words has": "stall", "gold !=": None} if kind == "lot" else {}  # true of all lots
    return ctx.objects.search(
        searched, where=where, order_by="gold", after=after, limit=4, show=searched.listing
    )


@plugin.method("guilds.browse")
def browse(ctx: Context, me: Player, dice: int) -> Reply[Page[list[Any]]]:
    seller = {"seller": "Stall 1"} if dice % 2 else {"seller starts": "stall"}
    return ctx.objects.search(Lot, where={**seller, "gold <=": dice % 9}, order_by="-gold", show=Lot.listing)
