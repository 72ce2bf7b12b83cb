"""The judge of the soak test, with artificial samples."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.failures.soak_judge import LIMITS, MIB, TOLERANCES, leaks

MEMORY = "memory of w-n1-0"
HEALTHY: dict[str, Callable[[int], float]] = {
    "flat": lambda minute: 80,
    "warm-up": lambda minute: 5 * min(minute, 25),
    "garbage": lambda minute: 80 + 10 * (minute % 7),
    "one step": lambda minute: 80 if minute < 40 else 120,
    "rising peaks": lambda minute: 80 + (minute if minute % 5 == 4 else 0),
}


@pytest.mark.parametrize("shape", HEALTHY)
@pytest.mark.parametrize("leak_mib", [0, 0.2])
def test_a_leak_is_told_from_healthy_use(shape: str, leak_mib: float) -> None:
    samples = [{MEMORY: MIB * (HEALTHY[shape](minute) + leak_mib * minute)} for minute in range(60)]
    assert list(leaks(samples)) == ([MEMORY] if leak_mib else [])


@pytest.mark.parametrize("resource", TOLERANCES)
def test_each_resource_can_leak_even_if_it_appears_late(resource: str) -> None:
    name, step = f"{resource} of n1", TOLERANCES[resource] + 1
    samples = [{name: minute // 15 * step} if minute > 20 else {} for minute in range(60)]
    assert list(leaks(samples)) == [name]


@pytest.mark.parametrize("resource", LIMITS)
def test_a_log_may_grow_up_to_its_limit(resource: str) -> None:
    samples = [{f"{resource} of n1": LIMITS[resource] * minute / 60} for minute in range(62)]
    assert leaks(samples) and not leaks(samples[:-1])


def test_too_few_samples_do_not_pass() -> None:
    with pytest.raises(ValueError, match="no trend"):
        leaks([{MEMORY: 1}] * 5)
