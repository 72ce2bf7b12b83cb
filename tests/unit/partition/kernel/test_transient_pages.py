"""The parts of a large snapshot always join to the fields that were saved, with maps in their order."""

from __future__ import annotations

from random import Random
from typing import Any

import msgpack
import pytest

from partition.kernel.transient_pages import PagedSnapshot, PartKey, join_parts


@pytest.mark.parametrize("seed", range(10))
def test_parts_follow_random_changes(seed: int) -> None:
    random, snapshot, live = Random(seed), PagedSnapshot(1), object()
    units = {f"u{number}": number for number in range(100)}
    stored: dict[PartKey, Any] = {}
    for step in range(200):
        keys = {f"u{random.randrange(150)}" for _ in range(random.choice((1, 3, 100)))}
        for key in random.sample(sorted(keys), len(keys)):
            if random.random() < 0.5:
                units.pop(key, None)
            if random.random() < (0.2 if step % 50 < 10 else 0.8):
                units[key] = step
        if random.random() < 0.05:
            live = object()
        values = {"units": units, "step": step}
        entries = {"units": keys if random.random() < 0.8 else None, "step": None}
        for part, data in snapshot.changes(live, values, entries, 1).items():
            if data is None:
                stored.pop(part, None)
            else:
                stored[part] = data
        snapshot.ids = dict.fromkeys(stored, 0)
        joined = join_parts({part: msgpack.unpackb(data)["value"] for part, data in stored.items()})
        assert joined == values and list(joined["units"]) == list(units)
