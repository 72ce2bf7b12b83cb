"""Fields with enums, dataclasses, sets and so on behave like the attributes of an ordinary object."""

from random import Random
from types import SimpleNamespace

import pytest

from connserver.protocol.plain_values import to_plain
from connserver.testing import TestWorld
from tests.support.typed_game import STORED, Card, Color, Heading, Rank, exact, mutate, typed_game

ALL = [*STORED, "pawns"]


@pytest.mark.parametrize("seed", range(4))
def test_changes_match_a_model_through_rollbacks_loans_restarts_and_migrations(seed):
    r, schema = Random(seed), 1
    world = TestWorld([typed_game()], 1 + seed % 2)
    owner = world.login("owner")
    borrower = world.login("borrower", **({"apart_from": owner} if seed % 2 else {}))
    model = SimpleNamespace(**world.fields(owner))
    for step in range(80):
        caller, names = (owner, ALL) if r.random() < 0.7 else (borrower, STORED)
        change, fails = r.getrandbits(32), r.random() < 0.3
        reply = caller.call("game.change", other=owner, seed=change, names=names, fails=fails)
        assert (reply["status"] != 0) == fails, [*world.incidents.values()][-1]
        if not fails:
            mutate(model, change, names)
        world.advance(1)
        if step % 30 == 20:
            world.restart(1)
        if step == 60:
            world.use([typed_game(schema := schema + 1)])
            model.heading, model.hand = Heading.DOWN, {Card(Color.BLUE, Rank.HIGH)}
            world.advance(1)
        if r.random() < 0.5:
            seen = owner.call("game.read", names=ALL)
            assert {name: seen[name] for name in ALL} == exact(model, ALL)
            assert owner.shared() == {name: to_plain(getattr(model, name)) for name in STORED}
    assert world.fields(owner) == vars(model)
