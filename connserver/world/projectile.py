"""`Projectile`, an entity that flies straight without a stored body."""

from __future__ import annotations

from typing import Any, Final, dataclass_transform

from connserver.plugin.context import Context
from connserver.plugin.results import Result
from connserver.plugin.unfinished import finished
from connserver.protocol.references import Ref
from connserver.world.context import running
from connserver.world.entity import Entity

MIN_FLIGHT_SPEED: Final = 0.5
MAX_FLIGHT_SPEED: Final = 1_000.0
MAX_HIT_RADIUS: Final = 2.0
"""With a range of `sight`, a larger one would reach beyond the entities that the shooter's zone knows."""


@dataclass_transform(kw_only_default=True, eq_default=False)
class Projectile(Entity):
    """The base class of arrows, bullets and spells. Subclass it and apply `@world.projectile`.

    Clients see it as an entity with its `nearby` fields, until its first hit. In its handlers it is at the
    point of impact, where it can use `tiles`, query its surroundings, and `emit`, `send`, `spawn` or
    `launch`. Its `spawn_position` is where it started.

    Example:

        from connserver.world import Avatar, Entity, Projectile, TileMap, World, nearby

        yard = World(plugin, "yard", TileMap.from_text("@...s", objects={"@": "start", "s": "snowman"}))

        @yard.entity("snowman")
        class Snowman(Entity):
            snow: int = nearby(0, fast=True)

        @yard.avatar("child")
        class Child(Avatar):
            @method("yard.throw", fast=True, rate_hz=2)
            def throw(self, ctx: Context) -> None:
                self.launch(Snowball, toward=(self.x + 1, self.y), size=2)

        @yard.projectile("snowball", speed=12, range=8)
        class Snowball(Projectile):
            size: int = nearby(1)

            def on_hit(self, ctx: Context, target: Snowman) -> None:
                target.snow += self.size
    """

    cs_shooter: str = ""
    cs_spared: str = ""

    @property
    def shooter(self) -> Ref[Any]:
        """The entity that launched it, which may be gone by now."""
        return Ref(self.cs_shooter)

    def on_hit(self, ctx: Context, target: Any) -> None:
        """Called when it has hit an entity. This runs as a handler of `target`, so it can change the target.

        The annotation of `target`, such as `Wolf | Hero`, chooses the classes that it hits. It passes other
        entities and its shooter, and without this handler all entities.
        """

    def on_hit_wall(self, ctx: Context, x: float, y: float) -> None:
        """Called when it has hit a tile that blocks sight. `(x, y)` is the center of that tile."""

    def remove(self) -> None:
        """Do nothing, because a projectile ends with its hit."""

    # A wall hit has no `me`. If it needs a transaction, a stored projectile stands in until that has ended.

    def _cs_stand_in(self, ctx: Context, impact: bytes, zone: str, x: float, y: float) -> None:
        ctx.call(self, self._cs_on_hit_wall, impact=impact, zone=zone, x=x, y=y, then=self._cs_end)

    def _cs_on_hit_wall(self, ctx: Context, impact: bytes, zone: str, x: float, y: float) -> None:
        hit_wall(ctx, impact, zone, x, y)

    def _cs_end(self, ctx: Context, result: Result) -> None:
        self._remove(ctx)

    def _remove(self, ctx: Context) -> None:
        super().remove()


def hit_wall(ctx: Context, impact: bytes, zone: str, x: float, y: float) -> None:
    """Run `Projectile.on_hit_wall`."""
    finished(running.get().entities.projectile(impact, zone, "").on_hit_wall(ctx, x, y))  # type: ignore[func-returns-value]


def hit_wall_by_call(ctx: Context, impact: bytes, zone: str, x: float, y: float) -> None:
    """Like `hit_wall`, as a call, which can wait for the chunks of other groups."""
    entities = running.get().entities
    projectile = entities.projectile(impact, zone, "")
    fields = {name: value for name, value in vars(projectile).items() if name != "entity_id"}
    stand_in = entities.create(type(projectile), fields)
    ctx.call(stand_in, stand_in._cs_stand_in, impact=impact, zone=zone, x=x, y=y)
