"""Setup for the tests of the gossip process."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext

import pytest

from tests.simulation.cloning import without_clones


@pytest.fixture(autouse=True)
def own_start_if_patched(request: pytest.FixtureRequest) -> Iterator[None]:
    """A test that can patch code starts its own clusters."""
    with without_clones() if "monkeypatch" in request.fixturenames else nullcontext():
        yield
