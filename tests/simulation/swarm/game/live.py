"""Game-wide state, the gate, and a secret."""

from connserver import Context, Counted, GameState, Refused, method, secret, shared

from .ledger import Item, Player, new_item, plugin, stamp, verify_item


@plugin.state("live")
class Live(GameState):
    gold: Counted[int] = shared(0)
    is_closed: bool = shared(False)
    is_draining: bool = False
    trophy: Item = shared(new_item())

    @method("live.bet")
    def bet(self, ctx: Context, caller: Player, key: str, dice: int) -> None:
        stamp(caller, key)
        caller.gold -= 2
        self.gold += 2
        self.trophy.runes = [dice]


@plugin.method("live.win")
def win(ctx: Context, me: Player, live: Live, key: str, dice: int) -> None:
    stamp(me, key)
    me.gold += live.gold
    live.gold = 0


@plugin.gate
def close_for_maintenance(ctx: Context) -> None:
    live = ctx.state(Live)
    verify_item(live.trophy)
    if live.is_closed:
        raise Refused("maintenance", retry_after_ms=300)


@plugin.method("live.guess")
def guess(ctx: Context, me: Player, word: str) -> bool:
    return word == secret("WORD")
