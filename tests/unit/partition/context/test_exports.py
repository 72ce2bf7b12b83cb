"""A player's own export has only what their client sees, and an operator's is complete."""

from typing import Any

from connserver import Context, Object, Plugin, Reply, sensitive, shared, transient
from connserver.admin.players.privacy import export_user
from connserver.admin.players.users import change_roles
from connserver.testing import TestWorld
from connserver.world import Avatar, TileMap, World, nearby, own
from tests.support.operator import operator


def test_only_an_operators_export_has_what_the_game_hides() -> None:
    plugin = Plugin("game", "1.0")
    realm = World(plugin, "realm", {"field": TileMap.empty(8, 8)})

    @plugin.kind("player", user=True)
    class Player(Object):
        guesses: int = shared(1)
        solution: str = "hidden otter"
        seed: str = transient("hidden seed")
        pin: str = sensitive("1234")

    @realm.avatar("hero")
    class Hero(Avatar):
        hp: int = nearby(2, fast=True)
        gold: int = own(3)
        curse: str = "hidden curse"

    @plugin.on_export
    def extra(ctx: Context, me: Player) -> dict[str, int]:
        return {"letters": len(me.solution)}

    @plugin.method("me.export")
    def export(ctx: Context, me: Player) -> dict[str, Any] | Reply:
        return ctx.export_user(me)

    world = TestWorld([plugin])
    ann = world.login("ann")
    ann.world("realm")
    change_roles(operator(world), "ann", ["hidden-suspect"], [])

    own_export = ann.call("me.export")
    assert "hidden" not in str(own_export)
    assert own_export["fields"] == {"guesses": 1}
    hero = own_export["data"]["game.realm.export_avatar"]["hero"]
    assert hero["fields"] == {"speed": 4, "hp": 2, "gold": 3}
    assert own_export["data"]["game.extra"] == {"letters": 12}

    complete = export_user(operator(world), "ann")
    assert complete.roles == ["hidden-suspect"]
    assert complete.fields == {"guesses": 1, "solution": "hidden otter", "seed": "hidden seed"}
    assert complete.data["game.realm.export_avatar"]["hero"]["fields"]["curse"] == "hidden curse"
