"""A `cached_property` lasts from one handler to the next, and never outlives the fields it was built from."""

from functools import cached_property

import pytest

from connserver import Context, Object, Plugin, Refused
from connserver.testing import TestWorld


def game(built):
    plugin = Plugin("game", "1")

    @plugin.kind("player")
    class Player(Object):
        moves: list[int] = []

        @cached_property
        def board(self):
            built.append(self.named)
            return list(self.moves)

    @plugin.method("game.move")
    def move(ctx: Context, me: Player, ply: int, then: str = "") -> list[int]:
        me.board.append(ply)
        me.moves = "invalid" if then == "fail" else list(me.board)
        if then == "refuse":
            raise Refused("no")
        if then == "delete":
            del me.board
        return me.moves

    @plugin.method("game.take_back")
    def take_back(ctx: Context, me: Player, other: Player) -> None:
        other.moves = other.board[:-1]

    return plugin


@pytest.mark.parametrize(
    ("event", "moves"),
    [
        (lambda world, ann: ann.call("game.move", ply=9, then="refuse"), [1, 2]),
        (lambda world, ann: ann.call("game.move", ply=9, then="fail"), [1, 2]),
        (lambda world, ann: ann.call("game.move", ply=9, then="delete"), [1, 2, 9]),
        (lambda world, ann: world.put(ann, moves=[7]), [7]),
        (lambda world, ann: world.bob.call("game.take_back", other=ann), [1]),
        (lambda world, ann: world.restart(1), [1, 2]),
        (lambda world, ann: world.use([game(world.built)]), [1, 2]),
        (lambda world, ann: world._cluster.groups[ann.group].store.reset_transients(None), [1, 2]),
    ],
    ids=["refusal", "invalid", "del", "operator", "borrowed", "restart", "reload", "demotion"],
)
@pytest.mark.parametrize("groups", [1, 4])
def test_it_is_kept_until_it_may_be_stale(event, moves, groups):
    built = []
    world = TestWorld([game(built)], groups)
    world.built, ann = built, world.login("ann")
    world.bob = world.login("bob", apart_from=ann if groups > 1 else None)
    ann.call("game.move", ply=1)
    ann.call("game.move", ply=2)
    assert built == ["ann"] and world.fields(ann) == {"moves": [1, 2]}
    event(world, ann)
    built.clear()
    assert ann.call("game.move", ply=3)["result"] == [*moves, 3]
    assert built == ["ann"]
