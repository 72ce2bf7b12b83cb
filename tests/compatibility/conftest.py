"""Tests of stored data run once per release, and tests of programs with the last release."""

from __future__ import annotations

import pytest

from tests.compatibility.releases import RELEASES, Release


@pytest.fixture(scope="session", params=RELEASES)
def release(request: pytest.FixtureRequest) -> Release:
    return Release.shared(request.param)


@pytest.fixture(scope="session")
def last_release() -> Release:
    return Release.last()
