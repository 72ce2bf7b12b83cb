"""What a library takes out of a large map is tracked like what a handler reads itself."""

from dataclasses import dataclass
from typing import Any

import msgspec
import pydantic
import pytest

from connserver import Context, Object, Plugin, Refused
from connserver.testing import TestWorld


@dataclass
class Item:
    tags: list[int]


TAGS = {
    "msgspec": lambda me: msgspec.convert(me.plain, dict[str, dict[str, Any]])["7"]["tags"],
    "msgspec, decoded": lambda me: msgspec.convert(me.items, dict[str, Item])["7"].tags,
    "msgspec, wrapped": lambda me: msgspec.convert([(me.plain,)], list[list[dict]])[0][0]["7"]["tags"],
    "pydantic": lambda me: pydantic.TypeAdapter(dict[str, Any]).validate_python(me.plain)["7"]["tags"],
}


def game(route: str) -> TestWorld:
    plugin = Plugin("game", "1")

    @plugin.kind("player", user=True)
    class Player(Object):
        plain: dict[str, dict[str, list[int]]] = {}
        items: dict[str, Item] = {}

    @plugin.method("game.fill")
    def fill(ctx: Context, me: Player) -> None:
        me.plain = {str(number): {"tags": []} for number in range(600)}
        me.items = {str(number): Item([]) for number in range(600)}

    @plugin.method("game.touch")
    def touch(ctx: Context, me: Player) -> None:
        me.plain["1"]["tags"].append(0)
        me.items["1"].tags.append(0)

    @plugin.method("game.tag")
    def tag(ctx: Context, me: Player, number: int) -> list[int]:
        TAGS[route](me).append(number)
        if number < 0:
            raise Refused("negative")
        return TAGS[route](me)

    world = TestWorld([plugin])
    ann = world.login("ann")
    for method in ("fill", "touch", "touch", "touch"):
        ann.call(f"game.{method}")
    return world


@pytest.mark.parametrize("route", TAGS)
def test_a_change_through_a_converted_map_is_stored_or_rolled_back(route: str) -> None:
    world = game(route)
    ann = world.login("ann")
    ann.call("game.tag", number=1)
    ann.call("game.tag", number=-1)
    assert ann.call("game.tag", number=2)["result"] == [1, 2]
    world.restart(0)
    assert world.login("ann").call("game.tag", number=3)["result"] == [1, 2, 3]


def test_the_fields_that_a_test_has_read_stay_as_they_were() -> None:
    world = game("msgspec")
    ann = world.login("ann")
    (before,) = world.all("player").values()
    ann.call("game.touch")
    assert before["plain"]["1"]["tags"] == before["items"]["1"].tags == [0, 0, 0]
