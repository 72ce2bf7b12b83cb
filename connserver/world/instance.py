"""`Instance`, the owner and state of one private copy of a map."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar, Self

from connserver.errors import Refused
from connserver.plugin.context import Context
from connserver.protocol.objects import Object
from connserver.protocol.references import Ref
from connserver.world.context import running
from connserver.world.declarations import InstanceDeclaration

if TYPE_CHECKING:
    from connserver.world.entity import Entity


class Instance(Object):
    """The base class of the state of a map's instances. Subclass it and apply `@world.instance`.

    Each instance has one such object, whose `named` is the instance's name. Entities inside reach it with
    `Instance.of`, and players inside receive its `shared` fields in `world.state`. Elsewhere it is an
    ordinary named object: call or borrow `ctx.objects.named(House, name)`.

    The field `owner` is a user, such as an avatar's `user`, or None. See the [rules](worlds.md#instances).

    Example:

        from connserver.world import Avatar, Instance, TileMap, World

        town = World(plugin, "town", {"street": TileMap.empty(64, 64), "house": TileMap.empty(8, 8)})

        @town.instance("house")
        class House(Instance):
            visits: int = 0

        @town.avatar("citizen")
        class Citizen(Avatar):
            def on_spawn(self, ctx: Context) -> None:
                ctx.call(ctx.objects.named(House, self.ref), House.claim, owner=self.user)

            @method("town.sign")
            def sign(self, ctx: Context) -> None:
                if house := House.of(self):
                    house.visits += 1
    """

    DECLARATION: ClassVar[InstanceDeclaration]

    owner: Ref[Object] | None = None

    @classmethod
    def of(cls, entity: Entity) -> Self | None:
        """Return the state of the instance that an entity is in, or None if it is not in one of this class.

        Changes are part of the handler's transaction. `entity` is the handler's own, and must have arrived:
        after `teleport` and while an avatar is offline, including in `on_join`, use `ctx.call` instead.
        """
        return running.get().entities.instance_of(entity, cls)

    def claim(self, ctx: Context, owner: Ref[Object]) -> None:
        """Make a user the owner. With `ctx.call`, this also creates the instance if it does not exist.

        Raises `Refused` with the code `taken` if it has another owner. To transfer it, assign `owner`.
        """
        if self.owner not in (None, owner):
            raise Refused("taken", "this instance belongs to another player")
        self.owner = owner

    def on_start(self, ctx: Context) -> None:
        """Called once, after the object was created. It can set timers, spawn entities and change tiles."""

    # --- handlers that the server calls ---

    def _cs_create(self, ctx: Context, owner: Ref[Object] | None = None) -> None:
        self.owner = self.owner or owner

    def _cs_revert_owner(self, ctx: Context, missing: Ref[Object], former: Ref[Object] | None) -> None:
        if self.owner == missing:
            self.owner = former

    def _cs_export(self, ctx: Context, owner: Ref[Object], for_player: bool = False) -> dict[str, Any] | None:
        """Return None if a transfer has overtaken the export."""
        if self.owner != owner:
            return None
        return running.get().entities.export_instance(self, for_player=for_player)
