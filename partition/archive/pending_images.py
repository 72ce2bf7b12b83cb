"""Buffers the committed images that PostgreSQL lacks, the latest per object and round, and their causes.

Entries are in operation order, so dropping the archived ones does not visit the rest.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final

from connserver.cluster.messages import Cause, Image
from connserver.limits import ARCHIVE_ROW_BYTES, NAME_CHARS

Causes = tuple[int, list[Cause] | None]
"""An operation and the causes of its changes, or None if they are unknown."""

MAX_SCHEMA: Final = 2**31 - 1
"""PostgreSQL's `integer`."""


class PendingImages:
    """Images by (round, object id), each with its operation. `size` is the approximate total in bytes."""

    __slots__ = ("by_key", "causes", "size")

    def __init__(self) -> None:
        self.by_key: dict[tuple[int, int], tuple[int, Image]] = {}
        self.causes: deque[Causes] = deque()
        self.size = 0

    def put(self, op: int, images: Iterable[Image], round_: int) -> None:
        """Add the images of operation `op`, which must not precede those already added."""
        by_key, size = self.by_key, self.size
        for image in images:  # `image_size` is inlined: this runs for every commit on every replica
            key = round_, image.oid
            earlier = by_key.pop(key, None)
            size += len(image.data or b"")
            size += ARCHIVE_ROW_BYTES if earlier is None else -len(earlier[1].data or b"")
            by_key[key] = (op, image)
        self.size = size

    def put_causes(self, op: int, causes: list[Cause] | None) -> None:
        """Add the causes of the changes in operation `op`."""
        self.causes.append((op, causes))
        self.size += causes_size(causes)

    def take_upto(self, op: int) -> PendingImages:
        """Remove the images of all operations up to `op`, and return them."""
        taken = PendingImages()
        while self.causes and self.causes[0][0] <= op:
            taken.put_causes(*self.causes.popleft())
        self.size -= taken.size
        causes = taken.size
        for key, (last, image) in self.by_key.items():
            if last > op:
                break
            taken.by_key[key] = last, image
            taken.size += image_size(image)
        for key in taken.by_key:
            del self.by_key[key]
        self.size -= taken.size - causes
        return taken

    def drop_upto(self, op: int) -> None:
        """Drop the images of all operations up to `op`."""
        self.take_upto(op)

    def merge_older(self, older: PendingImages) -> None:
        """Add the images in `older` that were not replaced since; `older` becomes invalid."""
        merged = older.by_key
        size = older.size + self.size
        for key, newer in self.by_key.items():
            earlier = merged.pop(key, None)
            if earlier is not None:
                size -= image_size(earlier[1])
            merged[key] = newer
        older.causes.extend(self.causes)
        self.by_key, self.causes, self.size = merged, older.causes, size

    def check_invariants(self) -> None:
        """Assert that the order and the size are correct."""
        ops = [op for op, _ in self.by_key.values()]
        assert ops == sorted(ops), "images are in the order of operations"
        images = sum(image_size(image) for _, image in self.by_key.values())
        assert self.size == images + sum(causes_size(causes) for _, causes in self.causes)


def image_size(image: Image) -> int:
    """Approximate memory that an image takes."""
    return ARCHIVE_ROW_BYTES + (0 if image.data is None else len(image.data))


def causes_size(causes: list[Cause] | None) -> int:
    """Approximate memory that the causes of one operation take."""
    size = ARCHIVE_ROW_BYTES
    for cause in causes or ():
        size += ARCHIVE_ROW_BYTES + sum(map(image_size, cause.former))
        size += sum(ARCHIVE_ROW_BYTES + sum(map(len, patch.insert)) for patch in cause.patches)
    return size


def check_image(image: Image) -> None:
    """Raise ValueError if PostgreSQL cannot store the image, which would block the archiver forever."""
    if not 0 <= image.oid < 1 << 64 or not 0 <= image.schema <= MAX_SCHEMA:
        raise ValueError(f"object {image.oid:x} of kind {image.kind!r}, schema {image.schema}: out of range")
    if not image.kind.isprintable() or len(image.kind) > NAME_CHARS:
        raise ValueError(f"object {image.oid:016x}: {image.kind[:NAME_CHARS]!r} cannot be a kind")
