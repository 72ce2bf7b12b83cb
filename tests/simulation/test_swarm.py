"""Fixed seeds of the swarm pass and repeat exactly, planted bugs are detected, and failures shrink.

The runs have a process of their own, because they need a fixed hash seed and keep their plugins imported.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from connserver import parts
from tests.simulation.swarm.mutations import MUTATIONS, RECORDED
from tests.simulation.swarm.plans import Plan, Step
from tests.simulation.swarm.releases import GAME
from tests.simulation.swarm.shrinking import shrink

SIMULATE = Path(__file__).parents[2] / "scripts" / "simulate"
CI_SEEDS = (59, 14)


def swarm(*arguments: object, status: int = 0) -> str:
    command = [sys.executable, SIMULATE, "--swarm", *map(str, arguments)]
    result = subprocess.run(
        command, capture_output=True, text=True, env={**os.environ, "PYTHONHASHSEED": "0"}
    )
    assert result.returncode == status, result.stdout + result.stderr
    return result.stdout


@pytest.mark.slow
@pytest.mark.ci
def test_a_few_seeds() -> None:
    swarm("--replay", *CI_SEEDS)


@pytest.mark.slow
def test_more_seeds_and_the_replay_of_the_last() -> None:
    batch = swarm("--first", 11, "--seeds", 5)
    (alone,) = re.findall(r"15, trace \w+", swarm("--replay", 15))
    assert alone in batch


@pytest.mark.slow
def test_the_recorded_plans_pass() -> None:
    swarm("--replay", *sorted(RECORDED.glob("*.json")))


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTATIONS)
def test_a_planted_bug_is_detected(name: str) -> None:
    assert MUTATIONS[name].symptom in swarm(
        "--mutation", name, "--replay", RECORDED / f"{name}.json", status=1
    )


def test_shrinking_leaves_the_steps_that_a_failure_needs() -> None:
    steps = tuple(Step(at, f"feature{at % 3}.action{at % 5}", 0, 0) for at in range(100))
    needed = steps[7], steps[22], steps[80]
    plan = Plan(seed=1, nodes=3, groups=2, version="1", latency_s=0.001, steps=steps)
    *_, shortest = shrink(plan, lambda candidate: set(needed) <= set(candidate.steps))
    assert shortest.steps == needed
    assert shortest.nodes == 1
    assert Plan.from_json(shortest.to_json()) == shortest


def test_the_game_uses_every_part() -> None:
    source = "".join(path.read_text() for path in GAME.glob("*.py"))
    exported = [getattr(parts, name) for name in parts.__all__]
    names = [each.__name__ for each in exported if parts.Part in getattr(each, "__mro__", ())[1:]]
    assert names
    assert [name for name in names if not re.search(rf"\b{name}\(", source)] == []
