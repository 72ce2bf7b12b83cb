"""The examples of docs/worlds.md and docs/building.md do what the pages say."""

from __future__ import annotations

from connserver import Plugin
from partition.testing import TestWorld
from tests.support.docs import python_blocks

FIRST, GARDEN, FOREST, MARKET, RANGE, INN, VILLAGE, OFFICE = python_blocks("worlds.md")
CAMP, FORTIFY, FORT, TROLL, ACRE = python_blocks("building.md")[:5]
PREAMBLE = FIRST.partition("tiles =")[0]


def run(code: str) -> dict:
    names = {"__name__": __name__}
    exec(compile(code, "worlds.md", "exec", dont_inherit=True), names)
    return names


def start(example: str) -> TestWorld:
    plugin: Plugin = run(PREAMBLE + example)["plugin"]
    return TestWorld([plugin])


def test_the_first_world_is_short() -> None:
    assert len(FIRST.splitlines()) <= 30


def test_a_flower_costs_a_seed_and_blooms() -> None:
    world = start(GARDEN)
    ann = world.login("ann").world("garden")
    assert [ann.call("garden.plant").get("code") for _ in range(2)] == [None, "no_seeds"]
    for expected in ("impossible", None):
        world.advance(31)
        assert ann.call("garden.pick", flower=ann.entities("flower")[0]["id"]).get("code") == expected


def test_the_wolf_bites_once_a_second() -> None:
    world = start(FOREST)
    ann = world.login("ann").world("forest")
    world.advance(6)
    assert 80 <= ann.me["hp"] <= 90
    world.check()


def test_a_refused_gift_changes_nothing() -> None:
    world = start(MARKET)
    ann, bob = (world.login(name).world("market") for name in ("ann", "bob"))
    replies = [ann.call("market.give", to=bob.me["id"], gold=40) for _ in range(2)]
    world.advance(0.5)
    assert [reply.get("code") for reply in replies] == [None, "purse_full"]
    assert (ann.me["gold"], bob.me["gold"]) == (60, 140)


def test_an_arrow_hurts_another_archer() -> None:
    world = start(RANGE)
    ann, bob = (world.login(name).world("range") for name in ("ann", "bob"))
    ann.input("range.shoot", x=40, y=32)
    world.advance(0.5)
    assert (ann.me["hp"], bob.me["hp"]) == (100, 90)
    assert [event.fields for event in bob.events()] == [{"by": ann.me["id"]}]


def test_each_guest_has_a_cellar() -> None:
    world = start(INN)
    guests = [world.login(name).world("inn") for name in ("ann", "bob")]
    for guest in guests:
        guest.walk_to(4.5, 0.5)
    world.advance(2)
    assert [[entity["kind"] for entity in guest.entities()] for guest in guests] == [["rat"], ["rat"]]
    guests[0].steer(-1, 0)
    world.advance(2)
    assert [(guest.map, guest.instance) for guest in guests] == [("town", ""), ("cellar", guests[1].me["id"])]


def test_colleagues_hear_each_other() -> None:
    world = start(OFFICE)
    ann, bob = (world.login(name).world("office") for name in ("ann", "bob"))
    ann.call("office.say", text="hello")
    world.advance(0.5)
    assert [event.fields for event in bob.events()] == [{"text": "hello"}]
    assert bob.entities()[0]["name"] == "ann"


def test_a_settler_trades_wood_for_walls() -> None:
    world = TestWorld([run(CAMP)["plugin"]])
    ann = world.login("ann").world("camp")
    for expected in ((2, False), (3, True)):
        ann.call("camp.work", x=2, y=0)
        world.advance(0.3)
        assert (ann.me["wood"], ann.map.is_free(2, 0)) == expected


def test_a_door_blocks_until_it_is_opened() -> None:
    world = TestWorld([run(CAMP.partition("GRASS,")[0] + FORT)["plugin"]])
    ann = world.login("ann").world("fort")
    ann.call("fort.build", x=33, y=32)
    world.advance(0.3)
    assert ann.map.is_free(33, 32) is False
    ann.call("fort.toggle", door=ann.entities("door")[0]["id"])
    world.advance(0.3)
    assert ann.map.is_free(33, 32)


def test_a_house_is_private_and_lasts() -> None:
    world = start(VILLAGE)
    ann, bob = (world.login(name).world("village") for name in ("ann", "bob"))
    assert [view.call("village.enter", house=ann.me["home"]).get("code") for view in (ann, bob)] == [
        None,
        "private",
    ]
    assert [view.call("village.decorate", wallpaper="roses").get("code") for view in (ann, bob)] == [
        None,
        "not_yours",
    ]
    world.advance(0.3)
    assert ann.state == {"wallpaper": "roses"}


def test_a_barn_and_a_crop_need_empty_tiles() -> None:
    world = TestWorld([run(CAMP.partition("GRASS,")[0] + ACRE)["plugin"]])
    ann = world.login("ann").world("acre")
    steps = [("sow", 35, 33), ("build", 33, 32), ("build", 33, 30), ("sow", 34, 31)]
    assert [ann.call(f"acre.{step}", x=x, y=y).get("code") for step, x, y in steps] == [
        None,
        "taken",
        None,
        "taken",
    ]


def test_the_last_gap_stays_open() -> None:
    world = TestWorld([run(CAMP + FORTIFY)["plugin"]])
    ann = world.login("ann").world("camp")
    assert [ann.call("camp.fortify", x=2, y=y).get("code") for y in (0, 1)] == [None, "blocks_the_path"]
    world.advance(0.3)
    assert [ann.map.is_free(2, y) for y in (0, 1)] == [False, True]


def test_a_troll_forces_the_door_that_shelters_its_prey() -> None:
    world = TestWorld([run(CAMP.partition("GRASS,")[0] + FORT + TROLL)["plugin"]])
    ann = world.login("ann").world("fort")
    for x, y in ((31, 32), (33, 32), (32, 31), (32, 33)):
        ann.call("fort.build", x=x, y=y)
    world.spawn("troll", at=(39.5, 32.5))
    world.advance(6)
    assert [door["x"] for door in ann.entities("door") if not door["closed"]] == [33.5]
    world.check()


def test_a_former_owner_is_put_out_at_the_next_login() -> None:
    world = start(VILLAGE)
    client = world.login("ann")
    ann, bob = client.world("village"), world.login("bob").world("village")
    house = ann.me["home"]
    ann.call("village.enter", house=house)
    replies = [ann.call("village.give", house=house, to=bob.me["id"]) for _ in range(2)]
    assert [reply.get("code") for reply in replies] == [None, "not_yours"]
    world.advance(0.3)
    assert ann.map == "house"
    client.call("logout")
    world.advance(11)
    ann = world.login("ann").world("village")
    world.advance(0.3)
    assert ann.map == "street"
    world.check()
