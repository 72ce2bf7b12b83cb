"""A plan says all that happens in a run. Any subset of its steps is a valid plan too."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from random import Random
from typing import NamedTuple

PLAYERS = 7
PLAY_S = 4.0
BURSTS = 16
BURST_S = 0.04
"""Steps come in bursts, because most races last only milliseconds."""


class Step(NamedTuple):
    """`at` counts from when all players are online. The action takes its choices from `dice`."""

    at: float
    action: str
    player: int
    dice: int


@dataclass(frozen=True)
class Plan:
    """`seed` decides the timing of the cluster. `version` is the game's first, and `latency_s` a maximum."""

    seed: int
    nodes: int
    groups: int
    version: str
    latency_s: float
    steps: tuple[Step, ...]

    def to_json(self) -> str:
        """Return the plan with one step on each line."""
        return json.dumps(asdict(self)).replace("[[", "[\n  [").replace("], [", "],\n  [") + "\n"

    @staticmethod
    def from_json(text: str) -> Plan:
        fields = json.loads(text)
        steps = tuple(Step(*step) for step in fields.pop("steps"))
        return Plan(**fields, steps=steps)


def draw_plan(seed: int, rates: Mapping[str, Mapping[str, float]]) -> Plan:
    """Choose some features, and most of their actions. `rates` has each action's mean count, by feature.

    Leaving features out finds more than always using all, because one can hide the bugs of another. Each
    action has its own random numbers, so a new one does not change the steps of the others.
    """
    random = Random(f"plan {seed}")
    share = random.choice((0.4, 0.7, 1.0))
    bursts = [random.uniform(0, PLAY_S) for _ in range(BURSTS)]
    steps = []
    for feature, actions in rates.items():
        if Random(f"{feature} {seed}").random() < share:
            for action, rate in actions.items():
                steps += draw_steps(Random(f"{action} {seed}"), action, rate / share**0.5, bursts)
    return Plan(
        seed=seed,
        nodes=random.choice((1, 3)),
        groups=random.choice((1, 2, 2, 2, 3)),
        version=random.choice(("1", "2", "2", "3", "3", "4.1", "5")),
        latency_s=random.choice((0.0006, 0.004, 0.012)),
        steps=tuple(sorted(steps)),
    )


def draw_steps(random: Random, action: str, rate: float, bursts: list[float]) -> list[Step]:
    count = int(rate * random.choice((0, 1, 1, 1, 2)) + random.random())
    times = [round(random.choice(bursts) + random.expovariate(1 / BURST_S), 4) for _ in range(count)]
    return [Step(at, action, random.randrange(PLAYERS), random.randrange(100_000)) for at in times]
