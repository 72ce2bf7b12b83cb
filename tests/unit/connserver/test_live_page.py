"""docs/live.md: its Python code does what the page says."""

from __future__ import annotations

from typing import Any

import pytest

from connserver.admin.objects import call_object
from connserver.errors import ClientError
from connserver.testing import TestWorld
from tests.support.docs import python_blocks
from tests.support.operator import operator


@pytest.fixture
def world() -> TestWorld:
    names: dict[str, Any] = {"__name__": __name__}
    exec(compile("\n".join(python_blocks("live.md")), "live.md", "exec", dont_inherit=True), names)
    return TestWorld([names["plugin"]])


def test_an_operator_sets_a_price_and_starts_a_sale_that_ends_by_itself(world: TestWorld) -> None:
    ann = world.login("ann")
    world.put("live:live", pack_price=80)
    call_object(operator(world), "live:live", "game.live.start_sale", {"hours": 0.01})
    ann.call("shop.buy")
    assert ann.shared()["gold"] == 460
    world.advance(37)
    assert ann.game_state("live") == {"pack_price": 80, "on_sale": False}
    world.check()


def test_maintenance_lets_only_staff_in(world: TestWorld) -> None:
    world.put("doors:doors", maintenance="Back at noon")
    assert world.login("sam", roles=["staff"]).call("shop.buy")["status"] == 0
    with pytest.raises(ClientError, match="Back at noon"):
        world.login("ann")


def test_outdated_clients_are_turned_away(world: TestWorld) -> None:
    world.put("builds:builds", oldest=7)
    assert world.login("sam", build=7).call("shop.buy")["status"] == 0
    with pytest.raises(ClientError, match="Please update"):
        world.login("ann", build=6)
