"""Turns a seed into the steps of a trial."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from tests.clients.cuts.line import Cut

ROOMS = ("table", "match")
"""The places that are rooms with state. `game/main.py` says how they differ."""
PLACES = (*ROOMS, "plain", "watch", "world")
STEPS = 60
EXPIRY_EVERY = 5
"""The session expires in the seeds that are multiples of this."""

WEIGHTS = {
    ("player", "join"): 8,
    ("player", "leave"): 2,
    ("player", "rejoin"): 1,
    ("player", "say"): 5,
    ("player", "note"): 1,
    ("player", "remove"): 0.3,
    ("player", "close"): 0.5,
    ("friend", "say"): 7,
    ("friend", "note"): 1,
    ("friend", "leave"): 0.5,
    ("friend", "remove"): 1.5,
    ("friend", "readmit"): 0.7,
    ("friend", "close"): 1.5,
    ("friend", "flood"): 0.1,
    ("line", "cut"): 3,
    ("line", "down"): 0.5,
}


@dataclass(frozen=True)
class Step:
    actor: str
    action: str
    place: str
    tag: str
    """Identifies the step in calls, events and the journal."""
    pause_s: float
    """The time until the next step. The player's steps are not awaited, so they overlap."""
    island: int
    cut: Cut


@dataclass(frozen=True)
class Plan:
    places: list[str]
    history: int
    """What the player's joins ask for."""
    lag_s: float
    steps: list[Step]
    after_reload: str
    """How the player gives up the seats after a final page reload: `leave` or `logout`; "" for no reload."""


def make_plan(seed: int, *, has_worlds: bool) -> Plan:
    """A seed uses only some of the places, so that several steps meet in one place during one cut."""
    random = Random(seed)
    possible = [place for place in PLACES if has_worlds or place != "world"]
    places = sorted({random.choice(ROOMS), *random.sample(possible, random.randint(0, len(possible)))})
    actions = random.choices(list(WEIGHTS), list(WEIGHTS.values()), k=STEPS)
    actions.insert(random.randrange(STEPS), ("cluster", "fail"))
    for index in reversed(range(len(actions))):
        if actions[index] == ("line", "down"):
            actions.insert(index + random.randint(2, 10), ("line", "up"))
    if seed % EXPIRY_EVERY == 0:
        index = random.randrange(STEPS // 4, STEPS)
        actions.insert(index, ("line", "down"))
        actions.insert(index + random.randint(1, 6), ("line", "expire"))
    steps = [
        Step(
            actor=actor,
            action=action,
            place=random.choice(places),
            tag=f"t{number}",
            pause_s=random.choice([0, 0, 0.01, 0.04, 0.15]),
            island=random.randrange(3),
            cut=_make_cut(random),
        )
        for number, (actor, action) in enumerate(actions)
    ]
    return Plan(
        places=places,
        history=random.choice([0, 0, 3, 200]),
        lag_s=random.choice([0, 0.01]),
        steps=steps,
        after_reload=random.choice(["", "leave", "logout"]),
    )


def _make_cut(random: Random) -> Cut:
    is_upstream = random.random() < 0.3
    longest = random.choice([100, 700] if is_upstream else [100, 500, 2000])
    return Cut(
        is_upstream=is_upstream,
        after_bytes=random.randrange(longest),
        dark_s=random.choice([0, 0.05, 0.4]),
        is_half_open=random.random() < 0.5,
    )
