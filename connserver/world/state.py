"""`WorldState`, the one object of a world that all handlers and clients can read."""

from __future__ import annotations

from connserver.plugin.state import GameState


class WorldState(GameState):
    """The `GameState` of a world. Subclass it, apply `@plugin.kind`, and pass it to `World`.

    Its one object has the world's name. Every handler reads it as `World.state`, and its players receive its
    `shared` fields. See the [rules](worlds.md#world-wide-state).

    Example:

        from connserver import shared
        from connserver.world import Avatar, TileMap, World, WorldState

        @plugin.kind("siege")
        class Siege(WorldState):
            wave: int = shared(0)

            def next_wave(self, ctx: Context) -> None:
                self.wave += 1

        castle = World(plugin, "castle", TileMap.empty(64, 64), state=Siege)

        @castle.avatar("knight")
        class Knight(Avatar):
            @method("castle.ready")
            def ready(self, ctx: Context) -> None:
                ctx.call(castle.state, Siege.next_wave)
    """
