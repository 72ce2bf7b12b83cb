"""What all groups have committed at one instant, read from their logs without the server's code."""

from __future__ import annotations

from collections import Counter
from functools import cached_property
from typing import Any

import msgpack

from connserver.cluster.messages import Image
from connserver.protocol.ids import format_oid
from tests.simulation.whole.world import WholeWorld

HOLDERS = ("player", "vault", "guild", "lot", "table", "twin", "loot", "hero", "village")
"""The kinds that derive from the game's `Holder`. A renamed kind is stored under its first name."""

Fields = dict[str, Any]


def fields_of(image: Image) -> Fields:
    return msgpack.unpackb(image.data, strict_map_key=False)


class Stored:
    def __init__(self, world: WholeWorld) -> None:
        self._images = [image for group in world.judge.folded.values() for image in group.state.values()]

    def by_id(self, *kinds: str) -> dict[int, Fields]:
        return {image.oid: fields_of(image) for image in self._images if image.kind in kinds}

    def all(self, *kinds: str) -> list[Fields]:
        return list(self.by_id(*kinds).values())

    def references(self, *kinds: str) -> list[str]:
        """Return the IDs by which clients name these objects."""
        return [fields.get("entity_id") or format_oid(oid) for oid, fields in self.by_id(*kinds).items()]

    @cached_property
    def tickets(self) -> Counter[str]:
        total = Counter[str]()
        for holder in self.all(*HOLDERS):
            total.update(holder["tickets"])
        return total
