"""The games of scripts/bench/crowd_costs.py."""

from pathlib import Path

from any_release import load_plugin

import connserver
from connserver import Context, GameState, Object, Page, Plugin, Reply, shared
from connserver.parts import Presence


def template(folder: Path) -> Plugin:
    """The game of `cs-cluster new`, as the measured tree has it."""
    source = Path(connserver.__file__).parent / "devtools/scaffold/gems/main.py.template"
    (folder / "main.py").write_text(source.read_text().replace("GAME_NAME", "game"))
    (folder / "plugin.toml").write_text(
        'name = "game"\nversion = "0.1.0"\nlanguage = "python"\nentry = "main.py"\n'
    )
    return load_plugin(folder)


def social(folder: Path) -> Plugin:
    """Friends lists, with a shortcut to fill them."""
    plugin = Plugin("game", "1")
    presence = Presence(plugin, "friends")

    @plugin.method("game.befriend")
    def befriend(ctx: Context, me: Object, statuses: dict[str, bool]) -> None:
        for name in statuses:
            ctx.call(ctx.objects.user(name), fill_list, statuses=statuses)

    @plugin.internal
    def fill_list(ctx: Context, me: Object, statuses: dict[str, bool]) -> None:
        friends = [{"name": name, "online": online} for name, online in statuses.items() if name != me.named]
        ctx.objects.create(presence.FriendList, near=me, owner=me.named, friends=friends)

    return plugin


def market(folder: Path) -> Plugin:
    """Lots that all can search, and a counter that all can see."""
    plugin = Plugin("game", "1")

    @plugin.state("live")
    class Live(GameState):
        sales: int = shared(0)

        def count(self, ctx: Context) -> None:
            self.sales += 1

    @plugin.kind("lot", search=["price"])
    class Lot(Object):
        title: str
        price: int

        def offer(self, ctx: Context) -> dict:
            return {"lot": self.ref, "title": self.title, "price": self.price}

    @plugin.method("game.count")
    def count(ctx: Context, me: Object) -> None:
        ctx.call(ctx.state(Live), Live.count)

    @plugin.method("game.offer")
    def offer(ctx: Context, me: Object, prices: list[int]) -> None:
        for price in prices:
            ctx.objects.create(Lot, title="A sword", price=price)

    @plugin.method("game.search")
    def search(ctx: Context, me: Object, least: int) -> Reply[Page[dict]]:
        return ctx.objects.search(Lot, where={"price >=": least}, order_by="price", show=Lot.offer)

    return plugin
