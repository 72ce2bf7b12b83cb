"""What holds for all tests of a worker's parts."""

from __future__ import annotations

from math import inf

import pytest

from partition.serving import intake


@pytest.fixture(autouse=True)
def unlimited_time_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    """Time slices end by the real clock. So on a busy machine, a worker would stop reading at any request."""
    monkeypatch.setattr(intake, "TIME_SLICE_S", inf)
