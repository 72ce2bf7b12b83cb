"""Work that runs later: calls, timers, jobs and sweeps. Each carries an item, which updates migrate."""

from connserver import Context, Ref, Refused, Reply, Result

from .ledger import Holder, Item, Player, new_item, plugin, stamp, transfer, verify_item
from .release import EDITS

POSTAGE = "postage" if "types" in EDITS else "fee"


@plugin.method("promises.call")
def call(ctx: Context, me: Player, to: Ref[Holder], key: str, dice: int) -> Reply | None:
    stamp(me, key)
    reply = ctx.call(to, receive, then=called, key=key, item=new_item(), **{POSTAGE: 1 + dice})
    return reply if dice % 2 else None


if "types" in EDITS:

    @plugin.internal
    def receive(ctx: Context, me: Holder, key: str, item: Item, postage: int = 0) -> Item:
        return _receive(me, key, item, postage)

else:

    @plugin.internal
    def receive(ctx: Context, me: Holder, key: str, item: Item, fee: int = 0) -> Item:
        return _receive(me, key, item, fee)


def _receive(holder: Holder, key: str, item: Item, postage: int) -> Item:
    assert postage, "a renamed argument was lost"
    verify_item(item)
    stamp(holder, f"{key}.end")
    if postage % 5 == 0:
        raise Refused("unwanted")
    return item


@plugin.internal
def called(ctx: Context, me: Holder, result: Result[Item], key: str) -> None:
    if result.ok:
        verify_item(result.value)
    else:
        stamp(me, f"{key}.end")


@plugin.method("promises.ask")
def ask(ctx: Context, me: Player, to: Ref[Holder], key: str, dice: int) -> None:
    """Cause results that are no items, and must not stop an update of `Item`."""
    stamp(me, key)
    ctx.call(to, report, then=reported, to=to, key=key, left=dice % 30)


@plugin.internal
def report(ctx: Context, me: Holder) -> dict[str, str]:
    return {"mood": "calm"}


@plugin.internal
def reported(ctx: Context, me: Holder, result: Result, to: Ref[Holder], key: str, left: int) -> None:
    if left:
        ctx.call(to, report, then=reported, to=to, key=key, left=left - 1)
    else:
        stamp(me, f"{key}.end")


@plugin.method("promises.timer")
def timer(ctx: Context, me: Player, to: Ref[Player], key: str, dice: int) -> None:
    stamp(me, key)
    delay = {"after_s" if dice % 3 else "every_s": 0.1 + dice % 17 / 10}
    ctx.timer(key).set(ring, dice=dice, key=key, item=new_item(), payee=to if dice % 2 else None, **delay)


@plugin.internal
def ring(ctx: Context, me: Holder, dice: int, key: str, item: Item, payee: Player | None = None) -> None:
    verify_item(item)
    ctx.timer(key).cancel()
    stamp(me, f"{key}.end")
    if payee is not None:
        transfer(me, payee, 1)
        ctx.tell(payee, "promises.paid", key=key)


@plugin.method("promises.march")
def march(ctx: Context, me: Player, to: Ref[Player], key: str, dice: int) -> None:
    stamp(me, key)
    ctx.timer(key).set(arrive, after_s=dice % 17 / 10, dice=dice, host=to, key=key)


@plugin.internal
def arrive(ctx: Context, me: Player, dice: int, host: Player, key: str) -> None:
    """Need another player, and start equal jobs, which must have different IDs."""
    stamp(me, f"{key}.end")
    for _ in range(2):
        ctx.background(announce, then=announced)


@plugin.background(durable=True)
def announce() -> None:
    pass


@plugin.internal
def announced(ctx: Context, me: Player, result: Result, job_id: str) -> None:
    stamp(me, f"job.{job_id}")


@plugin.method("promises.order")
def order(ctx: Context, me: Player, to: Ref[Player], key: str, dice: int) -> None:
    stamp(me, key)
    ctx.call(to, visit, then=regret, dice=dice, key=key)


@plugin.internal
def regret(ctx: Context, me: Player, result: Result, dice: int, key: str) -> None:
    if result.ok:
        raise Refused("regretted")
    stamp(me, f"{key}.end")


@plugin.method("promises.gift")
def gift(ctx: Context, me: Player, to: Ref[Player], key: str, dice: int) -> None:
    """Order work whose refusal nobody receives."""
    stamp(me, key)
    if dice % 3 == 0:
        ctx.call(to, spurn, dice=dice)
    elif dice % 3 == 1:
        ctx.timer(key).set(spurn, after_s=dice % 17 / 10, dice=dice)
    else:
        ctx.call(me, spurn_together, other=to, dice=dice)
    ctx.call(me, spurn, dice=-1, refusal_ok=True)


@plugin.internal
def spurn(ctx: Context, me: Player, dice: int) -> None:
    raise Refused("unwanted")


@plugin.internal
def spurn_together(ctx: Context, me: Player, other: Player, dice: int) -> None:
    raise Refused("unwanted")


@plugin.method("promises.job")
def job(ctx: Context, me: Player, key: str, dice: int) -> Reply | None:
    stamp(me, key)
    reply = ctx.background(polish, then=polished, key=key, item=new_item(), dice=dice)
    return reply if dice % 2 else None


@plugin.background(durable=True, retries=2, backoff_s=0.1)
def polish(item: Item, dice: int) -> Item:
    verify_item(item)
    if dice % 5 == 0:
        raise Refused("busy", retry_after_ms=100)
    return item


@plugin.internal
def polished(ctx: Context, me: Holder, result: Result[Item], key: str) -> None:
    if result.ok:
        verify_item(result.value)
    stamp(me, f"{key}.end")


@plugin.method("promises.thread")
def thread(ctx: Context, me: Player, key: str, dice: int) -> Reply:
    return ctx.background(double, then=doubled, key=key, dice=dice)


@plugin.background
def double(key: str, dice: int) -> int:
    return 2 * dice


@plugin.internal
def doubled(ctx: Context, me: Player, result: Result[int], key: str) -> None:
    stamp(me, key)


@plugin.method("promises.errand")
def errand(ctx: Context, me: Player, key: str, dice: int) -> None:
    """Start a job that a crash loses."""
    stamp(me, key)
    ctx.background(double, then=returned, key=key, dice=dice)


@plugin.internal
def returned(ctx: Context, me: Player, result: Result[int], key: str) -> None:
    stamp(me, f"{key}.end")


@plugin.method("promises.sweep")
def sweep(ctx: Context, me: Player, key: str, dice: int) -> None:
    stamp(me, key)
    ctx.each(Player, visit, then=swept, key=key)


@plugin.internal
def visit(ctx: Context, me: Holder, key: str) -> None:
    stamp(me, f"{key}.visit.{me.ref}")


@plugin.internal
def swept(ctx: Context, me: Holder, result: Result, key: str) -> None:
    stamp(me, f"{key}.end")
    if result.ok:
        stamp(me, f"{key}.complete")
