"""Classifies how each setting can change while the cluster runs.

A setting declares this in its field's metadata, and `cs-cluster apply` acts on it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import Field, field
from enum import Enum
from typing import Any, Final


class Change(Enum):
    """What it takes to apply a change to a setting."""

    ROLLING = "processes read it at their start, and nodes can differ in it: restart one after the other"
    STOPPED = "it says which cluster or node this is, or the stored state depends on it: stop all"
    PLUGINS = "only groups that begin read it; commands change the plugins of the others"
    FOLLOWED = "running nodes follow it: restart nothing"


KEY: Final = "change"
ROLLING: Final[Mapping[str, Change]] = {KEY: Change.ROLLING}
STOPPED: Final[Mapping[str, Change]] = {KEY: Change.STOPPED}
PLUGINS: Final[Mapping[str, Change]] = {KEY: Change.PLUGINS}
FOLLOWED: Final[Mapping[str, Change]] = {KEY: Change.FOLLOWED}


def rolling[T](default: T) -> T:
    """Declare a field that a rolling restart can change."""
    return field(default=default, metadata=ROLLING)


def stopped[T](default: T) -> T:
    """Declare a field that can change only while all nodes are stopped."""
    return field(default=default, metadata=STOPPED)


def change_of(item: Field[Any], section: Field[Any] | None = None) -> Change | None:
    """Return how a field can change, falling back to its section's metadata; None if neither declares it."""
    change: Change | None = item.metadata.get(KEY)
    return change if change is not None or section is None else section.metadata.get(KEY)
