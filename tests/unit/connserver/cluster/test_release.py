"""What processes of different machines compare to find out whether they understand each other."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import make_dataclass

import pytest

from connserver import __version__
from connserver.cluster import messages
from connserver.cluster.release import release


@pytest.fixture(autouse=True)
def _fresh() -> Iterator[None]:
    """It is computed once per process."""
    release.cache_clear()
    yield
    release.cache_clear()


def test_a_changed_message_is_another_release(monkeypatch: pytest.MonkeyPatch) -> None:
    before = release()
    assert before.startswith(f"{__version__}+")
    monkeypatch.setattr(
        messages, "GetRoutes", make_dataclass("GetRoutes", [("process", "str"), ("new", "int")])
    )
    release.cache_clear()
    assert release() != before
