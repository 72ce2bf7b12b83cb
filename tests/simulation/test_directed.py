"""The directed traces pass, and they detect the bugs of the mutation table."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.simulation import mutations, traces
from tests.simulation.found_by import RANDOM_ONLY


@pytest.mark.parametrize("trace", traces.TRACES, ids=lambda trace: trace.__name__)
def test_trace(trace: Callable[[], None]) -> None:
    trace()


CORE = [name for name, mutation in mutations.MUTATIONS.items() if mutation.worlds == "core"]


@pytest.mark.slow(after=7)
@pytest.mark.parametrize("name", [name for name in CORE if name not in RANDOM_ONLY])
def test_bug_is_caught(name: str) -> None:
    with mutations.inject_bug(name):
        assert traces.caught_by(bug=name), f"no directed trace notices: {mutations.MUTATIONS[name].bug}"
