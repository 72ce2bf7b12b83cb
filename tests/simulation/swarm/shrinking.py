"""Shortens a failing plan by delta debugging."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from dataclasses import replace

from tests.simulation.swarm.plans import Plan, Step

GROUPINGS: tuple[Callable[[Step], Hashable], ...] = (
    lambda step: step.action.partition(".")[0],
    lambda step: step.action,
    lambda step: step,
)
"""Whole features are removed first, then actions, and then single steps."""


def shrink(plan: Plan, fails: Callable[[Plan], bool]) -> Iterator[Plan]:
    """Yield ever simpler plans that still fail. A race may need steps that merely set its timing."""
    if plan.nodes > 1 and fails(simpler := replace(plan, nodes=1)):
        plan = simpler
        yield plan
    for group_of in GROUPINGS:
        size = len({group_of(step) for step in plan.steps})
        while size > 1:
            size //= 2
            groups = list(dict.fromkeys(group_of(step) for step in reversed(plan.steps)))
            for start in range(0, len(groups), size):
                removed = groups[start : start + size]
                simpler = replace(
                    plan, steps=tuple(step for step in plan.steps if group_of(step) not in removed)
                )
                if simpler.steps and fails(simpler):
                    plan = simpler
                    yield plan
