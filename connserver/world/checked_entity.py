"""`CheckedEntity`, whose fields type checkers know as the arguments of `spawn`."""

from __future__ import annotations

from typing import TYPE_CHECKING, dataclass_transform

from connserver.world.entity import Entity


@dataclass_transform(kw_only_default=True, eq_default=False)
class _FieldsAsArguments(Entity):
    """Makes type checkers derive the constructor of each subclass from its fields."""


class CheckedEntity(_FieldsAsArguments):
    """An `Entity` for which mypy and pyright check the fields that `spawn` is given.

    Nothing differs at run time, so an existing kind can switch to it. The checkers expect `entity.ref` for a
    `Ref` field, and know only the fields of classes that derive from this one.

    Example:

        from connserver.world import Avatar, CheckedEntity, TileMap, World

        island = World(plugin, "island", TileMap.empty(64, 64))

        @island.entity("chest")
        class Chest(CheckedEntity):
            gold: int = 0

        @island.avatar("pirate")
        class Pirate(Avatar):
            @method("island.bury")
            def bury(self, ctx: Context) -> None:
                self.spawn(Chest, gold=5)  # `glod=5` would be a type error
    """

    if TYPE_CHECKING:
        speed: float = Entity.speed
