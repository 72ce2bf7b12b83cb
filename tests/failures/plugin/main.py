"""The plugin for the load. Its methods return values that show whether a request was lost, repeated or
reordered."""

import os
import signal

from connserver import Context, Object, Plugin, Ref, Refused, Reply, Result, transient

plugin = Plugin("witness", version="1.0.0")

PAGE_ITEMS = 128


@plugin.kind("tally")
class Tally(Object):
    value: int = 0
    length: int = 0
    given: int = 0
    taken: int = 0
    rung: int = 0
    mass: str = ""
    mood: int = transient(0)
    cells: dict[str, int] = {}
    purse: list[int] = []
    lots: int = 0


@plugin.kind("page", index=["owner"])
class Page(Object):
    owner: Ref[Object]
    number: int
    items: list[int] = []


@plugin.kind("ballast", index=["lot"])
class Ballast(Object):
    owner: Ref[Object]
    lot: int
    text: str


# --- a counter ---


@plugin.method("count.add")
def add(ctx: Context, me: Tally) -> dict[str, object]:
    me.value += 1
    return {"value": me.value}


@plugin.method("count.get")
def get(ctx: Context, me: Tally) -> dict[str, object]:
    return {"value": me.value}


# --- a list, in pages, so that an image stays small ---


@plugin.method("list.append")
def append(ctx: Context, me: Tally, item: int) -> dict[str, object]:
    number = me.length // PAGE_ITEMS
    if me.length % PAGE_ITEMS == 0:
        ctx.objects.create(Page, near=me, owner=me, number=number, items=[item])
    else:
        page(ctx, me, number).items.append(item)
    me.length += 1
    return {"value": me.length}


@plugin.method("list.page")
def show(ctx: Context, me: Tally, index: int) -> dict[str, object]:
    items = page(ctx, me, index).items if index * PAGE_ITEMS < me.length else []
    return {"value": me.length, "items": " ".join(map(str, items))}


def page(ctx: Context, me: Tally, number: int) -> Page:
    return next(candidate for candidate in ctx.objects.where(Page, owner=me) if candidate.number == number)


# --- from one user to another, mostly in another partition group ---


@plugin.method("gift.give")
def give(ctx: Context, me: Tally, to: str) -> Reply:
    me.given += 1
    return ctx.call(ctx.objects.user(to), take)


@plugin.internal
def take(ctx: Context, me: Tally) -> dict[str, object]:
    me.taken += 1
    return {"value": me.taken}


@plugin.method("gift.show")
def balance(ctx: Context, me: Tally) -> dict[str, object]:
    return {"given": me.given, "taken": me.taken}


# --- numbered coins, which must exist once, whoever has them ---


@plugin.method("coin.make")
def make_coin(ctx: Context, me: Tally, item: int) -> None:
    me.purse.append(item)


@plugin.method("coin.give")
def give_coin(ctx: Context, me: Tally, to: str) -> Reply:
    if not me.purse:
        raise Refused("coin.none")
    return ctx.call(ctx.objects.user(to), take_coin, item=me.purse.pop(0), then=return_coin)


@plugin.internal
def take_coin(ctx: Context, me: Tally, item: int) -> None:
    me.purse.append(item)


@plugin.internal
def return_coin(ctx: Context, me: Tally, result: Result, item: int) -> Result:
    if not result.ok:
        me.purse.append(item)
    return result


@plugin.method("coin.show")
def show_coins(ctx: Context, me: Tally) -> dict[str, object]:
    return {"items": " ".join(map(str, me.purse))}


# --- registers: a user's own are read and written directly, and those of all users by calls ---


@plugin.method("cell.read")
def read_cell(ctx: Context, me: Tally, cell: str) -> dict[str, object]:
    return {"cell": cell, "value": me.cells.get(cell, 0)}


@plugin.method("cell.write")
def write_cell(ctx: Context, me: Tally, cell: str, item: int) -> dict[str, object]:
    me.cells[cell] = item
    return {"cell": cell, "value": item}


@plugin.method("cell.swap")
def ask_swap(ctx: Context, me: Tally, to: str, cell: str, expected: int, item: int) -> Reply:
    return ctx.call(ctx.objects.user(to), swap, cell=cell, expected=expected, item=item)


@plugin.internal
def swap(ctx: Context, me: Tally, cell: str, expected: int, item: int) -> dict[str, object]:
    if me.cells.get(cell, 0) == expected:
        me.cells[cell] = item
    return {"cell": cell, "value": me.cells.get(cell, 0)}


# --- timers ---


@plugin.method("bell.set")
def set_bell(ctx: Context, me: Tally, item: int, after_s: float = 0.3) -> None:
    ctx.timer(f"bell-{item}").set(ring, after_s=after_s)


@plugin.internal
def ring(ctx: Context, me: Tally) -> None:
    me.rung += 1


@plugin.method("bell.count")
def rung(ctx: Context, me: Tally) -> dict[str, object]:
    return {"value": me.rung}


# --- a transient field, which can be half a second old after a failover ---


@plugin.method("mood.set")
def set_mood(ctx: Context, me: Tally, item: int) -> None:
    me.mood = item


@plugin.method("mood.get")
def mood(ctx: Context, me: Tally) -> dict[str, object]:
    return {"value": me.mood}


# --- a large object, and so a large entry of the log ---


@plugin.method("mass.put")
def put_mass(ctx: Context, me: Tally, size: int) -> None:
    me.mass = chr(ord("a") + size % 26) * size  # all of it changes, so all of it is logged


# --- many objects, until memory is full ---


@plugin.method("ballast.add")
def add_ballast(ctx: Context, me: Tally, item: int) -> None:
    me.lots += 1
    for number in range(item):
        ctx.objects.create(Ballast, near=me, owner=me, lot=me.lots, text=f"{number:08}" * 12_500)


@plugin.method("ballast.drop")
def drop_ballast(ctx: Context, me: Tally) -> dict[str, object]:
    """Delete what one request has added: all of it at once would need the memory again."""
    for chunk in ctx.objects.where(Ballast, lot=me.lots, owner=me):
        ctx.objects.delete(chunk)
    me.lots = max(0, me.lots - 1)
    return {"value": me.lots}


# --- a method that crashes its worker ---


@plugin.method("fuse.blow")
def blow(ctx: Context, me: Tally) -> None:
    os.kill(os.getpid(), signal.SIGKILL)
