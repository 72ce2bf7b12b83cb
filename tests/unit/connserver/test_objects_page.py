"""docs/objects.md: its Python code does what the page says."""

from __future__ import annotations

from typing import Any

import pytest

from connserver.testing import TestWorld
from tests.support.docs import python_blocks


@pytest.fixture
def world() -> TestWorld:
    names: dict[str, Any] = {"__name__": __name__}
    exec(compile("\n".join(python_blocks("objects.md")), "objects.md", "exec", dont_inherit=True), names)
    return TestWorld([names["plugin"]])


def test_the_shop_sells_what_a_player_can_afford(world: TestWorld) -> None:
    ann = world.login("ann")
    codes = [ann.call("shop.buy", item=item).get("code") for item in ("sword", "sword", "moon")]
    assert codes == [None, "too_poor", "no_item"]
    assert ann.shared() == {"gold": 20, "bag": {"sword": 1}}


def test_a_crop_is_harvested_once_it_is_ripe(world: TestWorld) -> None:
    ann = world.login("ann")
    ann.call("shop.buy", item="seed")
    assert [ann.call("farm.sow").get("code") for _ in range(2)] == [None, "no_seed"]
    for seconds, gold in ((3599, 90), (2, 115), (1, 115)):
        world.advance(seconds)
        ann.call("farm.harvest")
        assert ann.shared()["gold"] == gold


def test_players_donate_to_one_guild(world: TestWorld) -> None:
    ann = world.login("ann")
    bob = world.login("bob", apart_from=ann)
    assert [client.call("guild.donate", guild="guild:red", gold=60)["result"] for client in (ann, bob)] == [
        60,
        120,
    ]
    assert ann.call("guild.donate", guild="guild:red", gold=60)["code"] == "bad_amount"


def test_only_its_owner_engraves_a_rack(world: TestWorld) -> None:
    ann, bob = world.login("ann"), world.login("bob")
    rack = world.create("rack", owner=ann.oid, slots={"1": {}})
    assert bob.call("rack.engrave", rack=rack, slot=1, rune="frost")["code"] == "no_sword"
    assert ann.call("rack.engrave", rack=rack, slot=1, rune="fire")["runes"] == ["fire"]


def test_a_gift_changes_both_bags_or_neither(world: TestWorld) -> None:
    ann = world.login("ann")
    bob = world.login("bob", apart_from=ann)
    world.put(ann, bag={"seed": 2})
    world.put(bob, bag={"sword": 19})
    assert [ann.call("bag.give", to=to, item="seed").get("code") for to in (ann, bob, bob)] == [
        None,
        None,
        "bag_full",
    ]
    assert (ann.shared()["bag"], bob.shared()["bag"]) == ({"seed": 1}, {"sword": 19, "seed": 1})
    assert [event["item"] for event in bob.events() if event["msg"] == "bag.received"] == ["seed"]


def test_a_mill_skips_the_runs_of_an_outage(world: TestWorld) -> None:
    mill = world.create("mill")
    world.login("ann", roles=["admin"]).call("mill.start", mill=mill)
    world.advance(1201)
    assert world.fields(mill)["flour"] == 2
    world.restart(seconds=3600)
    world.advance(5)
    assert world.fields(mill)["flour"] == 3


def test_a_resident_watches_a_village_until_it_moves_out(world: TestWorld) -> None:
    ann = world.login("ann")
    village = world.create("village", residents=["ann"])
    assert ann.shared(ann.watch(village)) == {"wood": 0}
    world.put(village, residents=[])
    assert ann.events()[-1]["reason"] == "removed"
