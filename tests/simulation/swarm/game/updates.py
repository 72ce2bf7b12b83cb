"""Objects that exist only to go through updates."""

from connserver import Context, method
from connserver.world import Entity

from .ledger import SCHEMA, Holder, Player, migrated_values, mint, plugin
from .realm import CORNER, realm
from .release import EDITS

ZONE_CENTERS = [(x, y) for x in (CORNER - 16, CORNER + 16) for y in (CORNER - 16, CORNER + 16)]


@plugin.kind("twin", schema=SCHEMA)
class Twin(Holder):
    @method("twin.write", create=True, target="twin")
    def write(self, ctx: Context) -> None:
        mint(self, 1)

    @method("twin.read", target="twin")
    def read(self, ctx: Context) -> list[int]:
        return migrated_values(self)


@realm.entity("wisp", schema=2 if "one_way" in EDITS else 1)
class Wisp(Entity):
    """Travels between groups. Its second schema has no migration back."""

    def fly(self, ctx: Context, x: int, y: int) -> None:
        self.teleport((x, y))


@plugin.method("updates.release_wisps")
def release_wisps(ctx: Context, me: Player) -> None:
    for number, start in enumerate(ZONE_CENTERS):
        x, y = ZONE_CENTERS[number - 1]
        ctx.call(realm.spawn(Wisp, at=start), Wisp.fly, x=x, y=y)
