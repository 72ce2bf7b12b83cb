"""A stadium whose fast field shows its own stored count, and one from another partition."""

from connserver import Context, Member, Object, Ref, Result, RoomObject, every, method, shared

from .ledger import plugin


@plugin.room("stadium", members=(1, 8), undo="skip")
class Stadium(RoomObject):
    goals: int = 0
    board: dict[str, int] = shared({}, fast=True)

    @method("stadium.score")
    def score(self, ctx: Context, member: Member) -> None:
        self.goals += 1

    def show_cheers(self, ctx: Context, cheers: int) -> None:
        self.board["cheers"] = cheers

    @every(hz=10)
    def tick(self, ctx: Context) -> None:
        self.board["goals"] = self.goals
        self.board["ticks"] = self.board.get("ticks", 0) + 1

    @method("stadium.cheer")
    def cheer(self, ctx: Context, member: Member) -> None:
        ctx.call(ctx.objects.named(Crowd, "crowd"), count_cheer, stadium=self.ref)


@plugin.kind("crowd", undo="skip")
class Crowd(Object):
    cheers: int = 0


@plugin.internal(create=True)
def count_cheer(ctx: Context, me: Crowd, stadium: Ref[Stadium]) -> None:
    me.cheers += 1
    ctx.call(stadium, Stadium.show_cheers, cheers=me.cheers, then=shown)


@plugin.internal
def shown(ctx: Context, me: Crowd, result: Result) -> None:
    """Accept that the stadium may have closed."""
