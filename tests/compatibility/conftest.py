"""Runs each test once per release."""

from __future__ import annotations

from functools import partial

import pytest

from tests.compatibility.releases import RELEASES, Release
from tests.support.shared import once


@pytest.fixture(scope="session", params=RELEASES)
def release(request: pytest.FixtureRequest) -> Release:
    """The unpacked tree of a release. All tests share it, so that its bytecode is compiled only once."""
    commit = request.param
    return Release(commit, once(f"release-{commit}", partial(Release.unpacked, commit)))
