"""Decides when a sample of the stored values is enough for a check, and draws it.

A sample is enough for a kind whose types and migrations are provably unchanged. A migration that opens a
file, imports inside a function, or is written in C++ prevents that proof.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from enum import StrEnum
from itertools import chain
from typing import Final

from connserver.cluster.messages import Image
from partition.objects.tables.image_tables import ImageSnapshot

SAMPLED_OBJECTS: Final = 1_000
"""About how many objects of each kind and schema a sample has."""


class Depth(StrEnum):
    """How much a check reads of the values at risk. Concurrent writes are always tested."""

    FULL = "full"
    NEEDED = "needed"
    """A sample where no declaration and no migration changes. It finds edits of what a migration imports."""
    SAMPLE = "sample"
    """A sample, except where the change can destroy a value, which no later check could bring back."""

    def allows_sample(self, *, is_unchanged: bool, can_destroy: bool) -> bool:
        """Whether a sample of a kind, or of the pending work, is enough."""
        if self is Depth.FULL:
            return False
        return is_unchanged or (self is Depth.SAMPLE and not can_destroy)


def is_worth_sampling(count: int) -> bool:
    """Whether a sample leaves out any of this many objects of one kind and schema."""
    return count > 2 * SAMPLED_OBJECTS


def draw(snapshot: ImageSnapshot, sampled: Container[str]) -> tuple[int, Iterator[Image]]:
    """Return about how many images to test, and those images: a sample of these kinds, and all others."""
    total = 0
    parts = []
    for (kind, _), images in snapshot.by_schema().items():
        if kind in sampled and is_worth_sampling(len(images)):
            total += SAMPLED_OBJECTS
            parts.append(images.sample(SAMPLED_OBJECTS))
        else:
            total += len(images)
            parts.append(iter(images))
    return total, chain.from_iterable(parts)
