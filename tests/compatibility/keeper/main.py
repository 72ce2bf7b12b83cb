"""Stores one of everything that a plugin can store. Part of the data of a release: do not change it."""

import sys
from typing import Any

from connserver import Context, Object, Plugin, Ref, Reply, Result, transient

plugin = Plugin("keeper", version="1.0.0")


@plugin.kind("keepsake", schema=2, index=["colour"], unique=["number"])
class Keepsake(Object):
    colour: str
    number: int
    part: float = 0.5
    whole: bool = True
    owner: Ref[Object] | None = None
    nobody: Ref[Object] | None = None
    names: list[str] = []
    counts: dict[str, int] = {}
    anything: Any = None
    rung: list[str] = []
    seen: int = transient(0)


@plugin.kind("letter")
class Letter(Object):
    """Apart from the others, since the command line of release 0.1.0 cannot print bytes."""

    data: bytes


@plugin.method("keeper.write")
def write(ctx: Context, me: Object) -> dict[str, Any]:
    return {"oid": ctx.objects.create(Letter, near=me, data=bytes(range(256))).ref}


@plugin.method("keeper.read")
def read(ctx: Context, me: Object, oid: Ref[Letter]) -> dict[str, Any]:
    return {"data": ctx.objects.get(oid).data}


@plugin.method("keeper.keep")
def keep(ctx: Context, me: Object, colour: str, number: int) -> dict[str, Any]:
    kept = ctx.objects.create(
        Keepsake,
        near=me,
        colour=colour,
        number=number,
        part=-1 / 3,
        whole=False,
        owner=me.ref,
        names=["Ünïcode", "", "x" * 300],
        counts={"largest": 2**53 - 1, "smallest": 1 - 2**53},
        anything=[None, True, {"deep": [1.5, "two", {}]}],
        seen=7,
    )
    return {"oid": kept.ref}


@plugin.method("keeper.timers")
def timers(ctx: Context, me: Object, oid: Ref[Keepsake], soon_s: float) -> None:
    """One that is due soon, and one in three years."""
    ctx.timer("soon", on=oid).set(ring, after_s=soon_s, by="soon")
    ctx.timer("late", on=oid).set(ring, after_s=1e8, by="late")


@plugin.internal
def ring(ctx: Context, me: Keepsake, by: str) -> None:
    me.rung.append(by)
    assert me.owner is not None
    ctx.tell(me.owner, "keeper.rang", by=by)


@plugin.method("keeper.look")
def look(ctx: Context, me: Object, colour: str) -> dict[str, Any]:
    """Through the index."""
    return {"numbers": [one.number for one in ctx.objects.where(Keepsake, colour=colour)]}


@plugin.method("keeper.ask")
def ask(ctx: Context, me: Object, other: Ref[Object]) -> Reply:
    return ctx.call(other, answer, then=settle, question="how many")


@plugin.internal
def answer(ctx: Context, me: Object, question: str) -> dict[str, Any]:
    return {"answer": f"{question}: {len(ctx.objects.where(Keepsake))}"}


@plugin.internal
def settle(ctx: Context, me: Object, result: Result, question: str) -> Result:
    """Fails, so that the call is parked, until there is something green."""
    (green,) = ctx.objects.where(Keepsake, colour="green")
    green.anything = result.value
    return result


@plugin.method("keeper.give")
def give(ctx: Context, me: Object, oid: Ref[Keepsake], to: Ref[Object]) -> Reply:
    """It leaves this partition, and is nowhere until it arrives."""
    kept = ctx.objects.get(oid)
    ctx.objects.delete(kept)
    return ctx.call(to, receive, colour=kept.colour, number=kept.number)


@plugin.internal
def receive(ctx: Context, me: Object, colour: str, number: int) -> dict[str, Any]:
    return {"oid": ctx.objects.create(Keepsake, near=me, colour=colour, number=number).ref}


@plugin.method("keeper.code")
def code(ctx: Context, me: Object) -> dict[str, Any]:
    """Which ConnServer runs this: the files of its packages."""
    packages = ("connserver", "gateway", "gossip", "partition")
    return {"files": [sys.modules[name].__file__ for name in packages if name in sys.modules]}
