"""Undo never breaks the invariants of games that know nothing about it.

Random moves are played, and some of them are undone. More moves happen between the plan and its execution.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from datetime import UTC, datetime
from itertools import pairwise
from random import Random
from types import SimpleNamespace
from typing import Any, NamedTuple
from uuid import UUID

import msgpack
import pytest

from connserver.admin.history.change import Change
from connserver.admin.history.declarations import Declarations
from connserver.admin.undo.execution import reversal_of
from connserver.admin.undo.payments import Payments
from connserver.admin.undo.plan import Options, plan_undo
from connserver.cluster.admin_api.objects import DeclaredKind
from connserver.cluster.messages import Image
from partition.features.undo.reversal import Conflict, MergeRules
from partition.features.undo.steps import Expectation, Step

State = dict[str, Any]
SEEDS = 150
NAMES = "abcde"


class Game(NamedTuple):
    """`move` changes a state at a time, and `holds` is the invariant."""

    start: State
    move: Callable[[State, Random, int], None]
    holds: Callable[[State], bool]


def toggle(items: list[Any], item: Any) -> None:
    items.remove(item) if item in items else items.append(item)


def submit_score(state: State, random: Random, now: int) -> None:
    """The last digit of a score tells whose it is."""
    number = random.randrange(len(NAMES))
    scores = {**dict(zip(state["players"], state["scores"], strict=True))}
    scores[NAMES[number]] = 10 * random.randrange(9) + number
    state["players"] = sorted(scores, key=scores.__getitem__, reverse=True)[:4]
    state["scores"] = [scores[name] for name in state["players"]]


def keep_pets(state: State, random: Random, now: int) -> None:
    name = random.choice(NAMES)
    toggle(state["pets"], name)
    toggle(state["tags"], name.upper())


def use_ships(state: State, random: Random, now: int) -> None:
    ship = random.choice(NAMES)
    if ship in state["ships"] and random.random() < 0.6:
        state["ship"] = ship
    elif ship != state["ship"]:
        toggle(state["ships"], ship)


def use_deck(state: State, random: Random, now: int) -> None:
    if random.random() < 0.4:
        state["chosen"] = random.randrange(len(state["deck"]))
    elif random.random() < 0.6:
        state["deck"].append(f"card {now}")
    elif state["chosen"] < len(state["deck"]) - 1:
        state["deck"].pop()


def fill_slots(state: State, random: Random, now: int) -> None:
    slot = random.randrange(3)
    state["slots"][slot] = random.choice(["empty", f"{slot}{random.choice(NAMES)}"])


def keep_sorted(state: State, random: Random, now: int) -> None:
    if random.random() < 0.5:
        toggle(state["friends"], random.choice(NAMES))
        state["friends"].sort()
    else:
        toggle(state["top"], {"points": random.randrange(5)})
        state["top"].sort(key=lambda row: -row["points"])


def set_numbers(state: State, random: Random, now: int) -> None:
    """Times and maxima are powers of two, which adding their differences would not preserve."""
    field = random.choice(["seen_at", "best"])
    state[field] = max(state[field], 2 ** random.randrange(now + 1))


def create_ids(state: State, random: Random, now: int) -> None:
    state["things"][str(state["next_id"])] = "thing"
    state["next_id"] += 1


def heal(state: State, random: Random, now: int) -> None:
    if random.random() < 0.5:
        state["max_hp"] += 10
    else:
        state["hp"] = state["max_hp"] - 1


def run_guild(state: State, random: Random, now: int) -> None:
    name = random.choice(NAMES)
    if name not in state["members"]:
        state["members"][name] = "member"
    elif random.random() < 0.6:
        state["leader"] = name
    elif name != state["leader"]:
        del state["members"][name]


def trade(state: State, random: Random, now: int) -> None:
    toggle(state["bag"], f"{random.choice(NAMES)}{random.randrange(3)}")
    state["gold"] = max(0, state["gold"] + random.randint(-30, 30))


GAMES = {
    "leaderboard": Game(
        {"players": [], "scores": []},
        submit_score,
        lambda s: (
            s["players"] == [NAMES[n % 10] for n in s["scores"]] and s["scores"] == sorted(s["scores"])[::-1]
        ),
    ),
    "parallel lists": Game(
        {"pets": [], "tags": []}, keep_pets, lambda s: [name.upper() for name in s["pets"]] == s["tags"]
    ),
    "selection": Game(
        {"ships": ["a"], "ship": "a"},
        use_ships,
        lambda s: s["ship"] in s["ships"] and len(set(s["ships"])) == len(s["ships"]),
    ),
    "index": Game({"deck": ["first"], "chosen": 0}, use_deck, lambda s: s["chosen"] < len(s["deck"])),
    "slots": Game(
        {"slots": ["empty"] * 3},
        fill_slots,
        lambda s: len(s["slots"]) == 3 and all(item[0] in ("e", str(n)) for n, item in enumerate(s["slots"])),
    ),
    "sorted lists": Game(
        {"friends": [], "top": []},
        keep_sorted,
        lambda s: (
            s["friends"] == sorted(s["friends"]) and s["top"] == sorted(s["top"], key=lambda r: -r["points"])
        ),
    ),
    "times and maxima": Game(
        {"seen_at": 1, "best": 1},
        set_numbers,
        lambda s: s["seen_at"].bit_count() == s["best"].bit_count() == 1,
    ),
    "ids": Game(
        {"things": {}, "next_id": 0},
        create_ids,
        lambda s: all(int(key) < s["next_id"] for key in s["things"]),
    ),
    "bound": Game({"hp": 9, "max_hp": 10}, heal, lambda s: s["hp"] <= s["max_hp"]),
    "guild": Game(
        {"members": {"a": "member"}, "leader": "a"}, run_guild, lambda s: s["leader"] in s["members"]
    ),
    "trade": Game({"bag": [], "gold": 100}, trade, lambda s: s["gold"] >= 0),
}


class Table:
    """One object on which a game is played, with its history. Every game also pays out gold."""

    def __init__(self, game: Game, random: Random) -> None:
        self.game, self.random = game, random
        self.state: State = {"gold": 0, **deepcopy(game.start)}
        self.history: list[Change] = []

    def play(self, moves: int) -> None:
        for _ in range(moves):
            before, now = self.image(1), len(self.history)
            if self.random.random() < 0.2:
                self.state["gold"] += 5
            else:
                self.game.move(self.state, self.random, now)
            cause = UUID(int=now), 0, datetime.fromtimestamp(now, UTC), "ann", "move"
            self.history.append(Change(1, (now, 0), *cause, before, self.image(1)))

    def image(self, oid: int) -> Image:
        return Image(oid, "table", 1, msgpack.packb(self.state))

    def changes(self, oid: int) -> Iterator[Change]:
        return reversed(self.history)

    def timers_of(self, oid: int) -> list[int]:
        return []

    def apply(self, step: Step) -> None:
        self.state = deepcopy(
            dict(step.apply(self.state, MergeRules(declared=frozenset({"gold", "bag"}))) or {})
        )
        assert self.game.holds(self.state)


@pytest.mark.slow(after=2)
@pytest.mark.parametrize("name", GAMES)
def test_no_undo_breaks_an_invariant(name: str) -> None:
    declarations = Declarations({"table": DeclaredKind(schema=1, defaults={}, counters=["gold", "bag"])})
    merged = 0
    for seed in range(SEEDS):
        random = Random(seed)
        table = Table(GAMES[name], random)
        table.play(random.randint(3, 12))
        chosen = [change for change in table.history if random.random() < 0.4]
        plan = plan_undo(chosen, table, declarations, Options(), Payments())
        for undoing in plan.objects:
            assert undoing.after is not None and table.game.holds(dict(undoing.after)), seed
            step = reversal_of(undoing)
            expectation = Expectation(step.present, step.target, step.context or {}, False, {})
            table.play(random.randrange(3))
            with suppress(Conflict):
                table.apply(Step(step.present, step.target, frozenset(step.counters), expectation))
                merged += 1
    assert merged > SEEDS // 5, "the rule must not simply refuse"


def test_an_action_of_a_rolled_back_version_is_kept_although_its_schema_number_has_returned() -> None:
    states = [(2, 0), (2, 3_500), (1, 3), (2, 300), (2, 10_300)]
    images = [Image(1, "purse", schema, msgpack.packb({"gold": gold})) for schema, gold in states]
    history = [
        Change(1, (op, 0), UUID(int=op), 0, datetime.fromtimestamp(op, UTC), "ann", "earn", *pair)
        for op, pair in enumerate(pairwise(images), 1)
    ]
    past = SimpleNamespace(
        image=lambda _: images[-1], changes=lambda _: reversed(history), timers_of=lambda _: []
    )
    declarations = Declarations({"purse": DeclaredKind(schema=2, defaults={})})
    assert not plan_undo(history[:1], past, declarations, Options(), Payments()).undone
    assert plan_undo(history[-1:], past, declarations, Options(), Payments()).undone
