"""docs/teams.md: its Python code does what the page says."""

from typing import Any

from partition.testing import TestWorld
from tests.support.docs import python_blocks


def page(room: str, count: int):
    names: dict[str, Any] = {"__name__": "teams_page"}
    for code in python_blocks("teams.md"):
        exec(code, names)
    world = TestWorld([names["plugin"]], check_logins=False)
    players = [world.login(f"p{number}") for number in range(count)]
    (name,) = {player.join(room) for player in players}
    return world, name, players


def test_a_card_is_shown_to_one_opponent() -> None:
    world, table, (owner, opponent, other) = page("table", 3)
    assert owner.call("table.show", room=table, to="#all")["code"] == "no_player"
    owner.call("table.show", room=table, to="p1")
    assert opponent.shared(table)["cards"]["p0"] == owner.shared(table)["cards"]["p0"]
    assert list(other.shared(table)["cards"]) == ["p2"]
    world.check()


def test_only_wolves_know_and_hear_each_other() -> None:
    world, village, players = page("village", 5)
    world.advance(60)
    wolves = [player for player in players if player.shared(village)["sides"]]
    assert len(wolves) == 2
    wolves[0].call("village.howl", room=village, text="tonight")
    for player in players:
        assert len(player.shared(village)["roles"]) == (2 if player in wolves else 1)
        assert ("tonight" in str(player.events())) == (player in wolves)
    world.check()


def test_an_enemy_appears_when_it_comes_near() -> None:
    world, battle, (red, blue) = page("battle", 2)
    world.advance(0.2)
    assert red.shared(battle)["units"] == {"p0": {"x": 0.0, "y": 0.0, "team": "#red"}}
    units = world.fields(battle)["units"]
    units["p1"].x = 5.0
    world.put(battle, units=units)
    world.advance(0.2)
    assert red.shared(battle)["units"].keys() == blue.shared(battle)["units"].keys() == {"p0", "p1"}
    world.check()
