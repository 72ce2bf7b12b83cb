"""Decides from the samples of a soak test which resources keep growing. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Final, TypeAlias

from connserver.limits import LOG_FILE_BYTES
from gossip.wal.files import SEGMENT_BYTES

Sample: TypeAlias = Mapping[str, float]
"""Values by "RESOURCE of OWNER", such as "threads of w-n1-0". A missing one is 0."""

MIB: Final = 1 << 20
MIN_SAMPLES: Final = 12

TOLERANCES: Final = {
    "memory": 2 * MIB,
    "descriptors": 1,
    "threads": 0,
    "processes": 0,
    "files": 1,
    "disk space": MIB // 16,
    "metric series": 10,
    "size": MIB // 2,
    "connections": 0,
    "objects": 10,
}
"""By how much a resource may rise from one quarter of the run to the next."""

LIMITS: Final = {"largest log": LOG_FILE_BYTES + MIB, "write-ahead log": 2 * SEGMENT_BYTES}
"""The resources that grow until they are rotated, which can take longer than the run."""


def leaks(samples: Sequence[Sample]) -> dict[str, str]:
    """Describe each resource that keeps growing, or is above its limit.

    The first quarter is a warm-up. The others are represented by their minimum, which ignores peaks and
    uncollected garbage. A leak raises it twice, unlike a cache that is filled once.
    """
    if len(samples) < MIN_SAMPLES:
        raise ValueError(f"{len(samples)} samples show no trend; run long enough for {MIN_SAMPLES}")
    borders = [len(samples) * quarter // 4 for quarter in range(1, 5)]
    descriptions = {}
    for name in sorted({name for sample in samples for name in sample}):
        resource, values = name.partition(" of ")[0], [sample.get(name, 0) for sample in samples]
        floors = [min(values[start:end]) for start, end in pairwise(borders)]
        if resource in LIMITS:
            if max(values) > LIMITS[resource]:
                descriptions[name] = f"reached {max(values):,.0f}, above its limit of {LIMITS[resource]:,}"
        elif all(later - earlier > TOLERANCES[resource] for earlier, later in pairwise(floors)):
            descriptions[name] = "keeps growing: " + " → ".join(f"{floor:,.0f}" for floor in floors)
    return descriptions
