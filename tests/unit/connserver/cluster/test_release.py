"""The release identifier, which processes compare to detect different message formats."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec
import pytest

from connserver import __version__
from connserver.cluster import messages
from connserver.cluster.release import release
from connserver.protocol.records import Row


@pytest.fixture(autouse=True)
def _fresh() -> Iterator[None]:
    """Clear the cached identifier."""
    release.cache_clear()
    yield
    release.cache_clear()


def test_the_release_begins_with_the_version() -> None:
    assert release().startswith(f"{__version__}+")


def test_the_release_changes_with_the_tag_or_fields_of_a_message(monkeypatch: pytest.MonkeyPatch) -> None:
    def release_with(tag: int, **fields: type) -> str:
        message = msgspec.defstruct("GetRoutes", list(fields.items()), bases=(Row,), tag=tag)
        monkeypatch.setattr(messages, "GetRoutes", message)
        release.cache_clear()
        return release()

    original = release_with(41, process=str)
    assert release_with(41, process=str) == original
    assert release_with(42, process=str) != original
    assert release_with(41, process=int) != original
    assert release_with(41, process=str, added=int) != original
