"""The game of scripts/bench/group_overhead.py."""

from connserver import Context, Object, Plugin, Reply

plugin = Plugin("neighbors", "1.0.0")


@plugin.kind("player", user=True)
class Player(Object):
    """There is one in each group."""

    gold: int = 0

    def greet(self, ctx: Context) -> None:
        """Do nothing."""


@plugin.method("neighbors.earn")
def earn(ctx: Context, me: Player) -> None:
    """Give the archive something to write."""
    me.gold += 1


@plugin.method("neighbors.visit")
def visit(ctx: Context, me: Player, name: str) -> Reply[None]:
    """Open the streams to another player's group, and back."""
    return ctx.call(ctx.objects.user(name), Player.greet)
