"""Calls and hooks that assert their order, which must also hold behind parked work."""

from connserver import Context, Member, Object, RoomObject

from .ledger import Player, plugin, stamp


@plugin.kind("stall", undo="skip")
class Stall(Object):
    steps: dict[str, int] = {}
    """How many calls of each request have run."""


@plugin.method("queues.haggle")
def haggle(ctx: Context, me: Player, name: str, key: str, dice: int) -> None:
    stamp(me, key)
    stall = ctx.objects.named(Stall, name)
    ctx.call(stall, open_deal, key=key)
    ctx.call(stall, continue_deal, key=key, step=1)
    ctx.call(stall, continue_deal, key=key, step=2)


@plugin.internal(create=True)
def open_deal(ctx: Context, me: Stall, key: str) -> None:
    continue_deal(ctx, me, key, 0)


@plugin.internal(create=True)
def continue_deal(ctx: Context, me: Stall, key: str, step: int) -> None:
    assert me.steps.get(key, 0) == step, f"a call has overtaken another: {key}"
    me.steps[key] = step + 1


@plugin.room("booth", members=(1, 8), undo="skip")
class Booth(RoomObject):
    seats: set[str] = set()

    def on_join(self, ctx: Context, member: Member) -> None:
        assert member.key not in self.seats, "a join has overtaken on_leave"
        self.seats.add(member.key)

    def on_lost(self, ctx: Context, member: Member) -> None:
        assert member.key in self.seats, "on_leave has overtaken on_lost"

    def on_leave(self, ctx: Context, member: Member) -> None:
        self.seats.remove(member.key)

    def on_end(self, ctx: Context) -> None:
        assert not self.seats, "an on_leave is lost"
