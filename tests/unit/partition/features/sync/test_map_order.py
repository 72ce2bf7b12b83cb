"""Clients see the keys of a shared map in the server's order, whenever they have joined."""

import json
from random import Random
from typing import Any

import pytest

from connserver import Context, Member, Plugin, RoomObject, method, shared
from connserver.protocol.shared_changes import difference
from connserver.testing import TestWorld


def edit(scores: dict[str, Any], random: Random) -> dict[str, Any]:
    key, value = f"k{random.randrange(6)}", dict.fromkeys(random.sample("xyz", 2), 1)
    match random.randrange(8):
        case 0:
            return dict(random.sample(list(scores.items()), len(scores)))
        case 1 | 2:
            scores.pop(key, None)
        case 3 | 4:
            scores[key] = scores.pop(key, value)
        case _:
            scores[key] = value
    return scores


@pytest.mark.slow(after=3)
@pytest.mark.parametrize(  # small, near the size of a large map, and large
    ("size", "rounds"), [(0, 80), (44, 80), (300, 30), (0, 200), (44, 200), (300, 200)]
)
def test_early_and_late_members_agree(size: int, rounds: int) -> None:
    plugin = Plugin("game", "1")

    @plugin.room("table")
    class Table(RoomObject):
        scores: dict[str, dict[str, int]] = shared({f"p{n}": {"x": 1, "y": 1} for n in range(size)})
        rows: list[dict[str, dict[str, int]]] = shared([{}])

        @method("table.play")
        def play(self, ctx: Context, member: Member) -> None:
            for _ in range(ctx.random.randint(1, 4)):  # which are sent as one change
                ctx.call(self, self.change)

        def change(self, ctx: Context) -> None:
            for _ in range(ctx.random.randint(1, 3)):
                self.scores = edit(self.scores, ctx.random)
            if ctx.random.random() < 0.2:
                self.rows[0] = edit(self.rows[0], ctx.random)

    world = TestWorld([plugin], 1)
    early = world.login("early")
    early.join("table")
    for _ in range(rounds):
        early.call("table.play", room="table")
        late = world.login("late")
        late.join("table")
        assert json.dumps(early.shared("table")) == json.dumps(late.shared("table"))
        late.call("logout")
    world.check()


def test_only_the_entries_that_must_move_are_sent_again() -> None:
    old, new = {"m": {"a": 1, "b": 2, "c": 3}}, {"m": {"b": 2, "c": 3, "a": 1}}
    assert difference(old, new) == {"gone": [["m", "a"]], "set": {"m": {"a": 1}}}
    assert difference(old, new, splice=False) == {}
