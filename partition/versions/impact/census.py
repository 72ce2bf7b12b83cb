"""Reads a snapshot of a group's objects in a thread, without holding up the primary."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any, Final

from connserver.cluster.messages import Image
from partition.objects.stored_form import readable
from partition.objects.tables.image_tables import ImageSnapshot

SLICE_S: Final = 0.0005
PAUSE_S: Final = 0.0001
"""The thread releases the GIL after each slice. Otherwise each I/O of the primary would wait for it."""


class Census:
    """Finds the objects of a snapshot by their kind."""

    def __init__(self, snapshot: ImageSnapshot) -> None:
        self._snapshot = snapshot

    def read(self, kind: str, containing: str = "") -> Iterator[dict[str, Any]]:
        """Yield the stored fields of a kind's objects. Objects without `containing` are skipped."""
        return (fields for _, fields in readable(self._images(kind, containing.encode())))

    def _images(self, kind: str, containing: bytes) -> Iterator[Image]:
        pause_at = time.monotonic() + SLICE_S
        for image in self._snapshot.of_kind(kind):
            if time.monotonic() > pause_at:
                time.sleep(PAUSE_S)
                pause_at = time.monotonic() + SLICE_S
            if containing in (image.data or b""):
                yield image
