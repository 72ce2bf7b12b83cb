"""Runs each test once per release."""

from __future__ import annotations

import pytest

from tests.compatibility.releases import RELEASES, Release


@pytest.fixture(scope="session", params=RELEASES)
def release(request: pytest.FixtureRequest) -> Release:
    return Release.shared(request.param)
