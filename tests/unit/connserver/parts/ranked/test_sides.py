"""Nothing that a player controls decides their team's number, or their place in `teams`."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from tests.unit.connserver.parts.ranked.game import Game


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("failing", ["", "seed"])
def test_every_player_gets_every_side_and_turn(failing: str) -> None:
    game = Game(4, team_size=2)
    game.failing = {failing}
    for _ in range(40):
        game.players[0].call("game.close", name=game.start())
    lineups = [start["teams"] for start in game.logged("start")]
    assert all(list(teams.values()) == [0, 0, 1, 1] for teams in lineups)
    turns = Counter(turn for teams in lineups for turn in enumerate(teams))
    assert len(turns) == 16 and max(turns.values()) <= 20


def test_the_order_of_turns_survives_a_restart() -> None:
    game = Game(8, team_size=4)
    room = game.start()
    game.world.restart(0)
    order: Any = game.players[0].call("arena.order", room=room)["result"]
    assert order == list(game.logged("start")[0]["teams"])
