"""Castles whose timers borrow each other. Each knows which attacks have yet to land."""

from connserver import Context, Object, Ref, Reply, method

from .ledger import plugin


@plugin.kind("castle")
class Castle(Object):
    attacks: dict[str, float] = {}
    victories: int = 0

    @method("sieges.attack", create=True)
    def attack(self, ctx: Context, attacker: Ref[Castle], army: str, dice: int) -> None:
        for wave in range(4):
            name = f"{army}.{wave}"
            due = self.attacks[name] = ctx.now + 0.05 + (dice >> 2 * wave) % 4 / 200
            borrowed = attacker if wave % 2 else None
            ctx.timer(name).set(land_attack, at=due, attacker=borrowed, name=name)

    @method("sieges.dodge")
    def dodge(self, ctx: Context, rival: Ref[Castle] | None) -> Reply:
        """Send a request to this castle. The nodes' clocks differ, so it takes the time here."""
        if rival is None:
            return ctx.call(self, inspect_castle, sent=ctx.now)
        return ctx.call(rival, inspect_rival, rival=self, sent=ctx.now, missing_ok=True)


@plugin.internal
def land_attack(ctx: Context, me: Castle, attacker: Castle | None, name: str) -> None:
    due = me.attacks.pop(name)
    assert all(due <= other for other in me.attacks.values()), f"a timer has overtaken another: {name}"
    if attacker is not None:
        attacker.victories += 1


@plugin.internal
def inspect_castle(ctx: Context, me: Castle, sent: float) -> None:
    first = min(me.attacks.values(), default=sent)
    assert first >= min(sent, ctx.now), f"a request has overtaken a timer: {first}, {sent}, {ctx.now}"


@plugin.internal
def inspect_rival(ctx: Context, me: Castle, rival: Castle, sent: float) -> None:
    inspect_castle(ctx, rival, sent)
