"""Purses keep paying each other one gold. Each version names and scales that amount in its own way."""

from connserver import Object, Plugin, Ref

from .release import PAY_INTERVAL_S, PER_GOLD, UNIT, VERSION

plugin = Plugin("game", VERSION)


@plugin.kind("purse")
class Purse(Object):
    sent: int = 0
    received: int = 0
    wrong_amounts: list[int] = []
    marks: int = 0


@plugin.internal(create=True)
def mark(ctx, me: Purse):
    me.marks += 1
    return {"marks": me.marks}


@plugin.internal
def start(ctx, me: Purse, to: Ref[Purse]):
    ctx.timer("pay").set(pay, every_s=PAY_INTERVAL_S, to=to)


@plugin.internal
def pay(ctx, me: Purse, to: Ref[Purse]):
    me.sent += 1
    ctx.call(to, receive, AMOUNT=PER_GOLD)


@plugin.internal
def receive(ctx, me: Purse, AMOUNT: int = 0):
    """A version has its unit in place of the argument's name. The default hides a missing migration."""
    me.received += 1
    if AMOUNT != PER_GOLD:
        me.wrong_amounts.append(AMOUNT)


if UNIT != "gold":
    conversions = (lambda gold: gold * PER_GOLD, lambda amount: amount // PER_GOLD)
    plugin.migrate(receive, renamed={"gold": UNIT}, converted={UNIT: conversions})
