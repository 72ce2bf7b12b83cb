"""Adds restores to a plan. Life N has the steps from N * LIFE_S on, and begins with the step RESTORE."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from random import Random

from tests.simulation.swarm.plans import BURSTS, PLAY_S, Plan, Step, draw_steps

RESTORE = "restore"
LIFE_S = 100
REPLAY_S = 0.4
"""The earlier steps of a restored life meet the replay, and the later ones wait for its end."""
RESTORED_PLAY_S = 1.2

DISTURBANCES = {
    "backups.interrupt": 0.5,
    "handlers.fail": 0.3,
    "handlers.time_out": 0.2,
    "network.disturb_connections": 0.7,
    "network.lose_messages": 0.2,
    "network.partition": 0.5,
    "nodes.crash": 1.2,
    "nodes.crash_all": 0.2,
    "nodes.pause": 0.4,
    "operations.fail_over": 0.4,
    "operations.split": 0.2,
    "updates.reload": 0.2,
}
"""The further actions of a restored life, with their rates."""


def has_restores(seed: int) -> bool:
    return seed % 10 == 3


def with_restores(plan: Plan, rates: Mapping[str, float]) -> Plan:
    """Add lives to a plan, and the actions in `rates` to each of its lives."""
    random = Random(f"restores {plan.seed}")
    bursts = [random.uniform(0, PLAY_S) for _ in range(BURSTS)]
    steps = [*plan.steps, *_draw_life(plan.seed, 0, rates, bursts)]
    later_rates = {action: rate / 2 for action, rate in rates.items()} | DISTURBANCES
    for life in range(1, 1 + random.choice((1, 2, 3, 3))):
        start = life * LIFE_S
        bursts = [start + random.uniform(0, RESTORED_PLAY_S) for _ in range(BURSTS)]
        steps.append(Step(start, RESTORE, 0, random.randrange(100_000)))
        steps += _draw_life(plan.seed, life, later_rates, bursts)
    return replace(plan, steps=tuple(sorted(steps)))


def _draw_life(seed: int, life: int, rates: Mapping[str, float], bursts: list[float]) -> list[Step]:
    steps = []
    for action, rate in rates.items():
        steps += draw_steps(Random(f"{action} {seed} {life}"), action, rate, bursts)
    return steps


def restores_in(plan: Plan) -> list[Step]:
    return [step for step in plan.steps if step.action == RESTORE]


def life_of(plan: Plan, start: float) -> Plan:
    """Return the plan of the life that begins at `start`."""
    own = [step for step in plan.steps if start <= step.at < start + LIFE_S and step.action != RESTORE]
    steps = tuple(step._replace(at=step.at - start) for step in own)
    return replace(plan, seed=plan.seed + int(start), steps=steps)
