"""Fixtures for the tests of change tracking."""

import pytest

from partition.objects.tracking import copies, decoded_values, large_lists, large_maps, small_values, storing


@pytest.fixture
def low_thresholds(monkeypatch):
    """Make a dozen items take the paths of thousands."""
    monkeypatch.setattr(decoded_values, "MIN_KEPT_ITEMS", 3)
    monkeypatch.setattr(large_lists, "BLOCK_ITEMS", 3)
    monkeypatch.setattr(large_maps, "INNER_BYTES", 30)
    monkeypatch.setattr(large_maps, "MAX_BLIND_COPIES", 2)
    monkeypatch.setattr(small_values, "LARGE_LIST_ITEMS", 6)
    monkeypatch.setattr(small_values, "LARGE_MAP_BYTES", 60)
    monkeypatch.setattr(copies, "LARGE_MAP_BYTES", 60)
    monkeypatch.setattr(storing, "JOINED_BYTES", 60)
