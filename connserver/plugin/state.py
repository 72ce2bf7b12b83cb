"""`GameState`, an object that all handlers and clients can read."""

from __future__ import annotations

from connserver.plugin.context import Context
from connserver.protocol.objects import Object


class GameState(Object):
    """The base class of game-wide state, such as events, prices and switches. Apply `@plugin.state`.

    Every handler reads its one object with `Context.state`, and all clients receive its `shared` fields. See
    [Game state](state.md).

    Example:

        from connserver import GameState, shared

        @plugin.state("live")
        class Live(GameState):
            pack_price: int = shared(100)

        @plugin.method("shop.quote")
        def quote(ctx: Context, me: Object, packs: int) -> int:
            return packs * ctx.state(Live).pack_price
    """

    def on_start(self, ctx: Context) -> None:
        """Called once, in the transaction that creates the object. Set its first timers here."""
