"""The migrations form one sequence, which ends with the version that the newest feature level needs."""

from __future__ import annotations

from connserver.storage.migrations import MIGRATIONS
from connserver.storage.schema import VERSION


def test_versions_are_consecutive_and_end_with_the_newest_schema() -> None:
    assert list(MIGRATIONS) == [f"{number:04}" for number in range(1, int(VERSION) + 1)]
