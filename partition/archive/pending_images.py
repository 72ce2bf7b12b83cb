"""Buffers the committed images that PostgreSQL lacks.

Entries are in operation order, so dropping the archived ones does not visit the rest. The images of recent
operations stay in their lists, because most are archived before it would pay to look for replaced ones. Older
operations are *compacted* to the latest image of each object and round.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final

from connserver.cluster.messages import Image
from connserver.limits import ARCHIVE_ROW_BYTES, NAME_CHARS

MAX_SCHEMA: Final = 2**31 - 1
"""PostgreSQL's `integer`."""

RECENT_BYTES: Final = 4 << 20
"""The limit on the size of the operations that are not compacted."""


class PendingImages:
    """Images with their operations. `size` is the approximate total in bytes."""

    __slots__ = ("_recent", "_recent_size", "by_key", "size")

    def __init__(self) -> None:
        self.by_key: dict[tuple[int, int], tuple[int, Image]] = {}
        """The compacted operations: (round, object id) → (op, image)."""
        self._recent: deque[tuple[int, int, Sequence[Image], int]] = deque()
        """The later operations: (op, round, images, size)."""
        self.size = self._recent_size = 0

    def put(self, op: int, images: Sequence[Image], round_: int) -> None:
        """Add the images of operation `op`, which must not precede those already added."""
        size = ARCHIVE_ROW_BYTES * len(images)
        for image in images:  # `image_size` is inlined: this runs for every commit on every replica
            size += len(image.data or b"")
        if size:
            self._append(op, round_, images, size)
        if self._recent_size > RECENT_BYTES:
            self.compact(RECENT_BYTES)

    def _append(self, op: int, round_: int, images: Sequence[Image], size: int) -> None:
        self._recent.append((op, round_, images, size))
        self._recent_size += size
        self.size += size

    def compact(self, keep_bytes: int = 0) -> None:
        """Compact the oldest operations, until at most `keep_bytes` of them remain as they are."""
        by_key = self.by_key
        while self._recent_size > keep_bytes:
            op, round_, images, size = self._recent.popleft()
            self._recent_size -= size
            for image in images:
                key = round_, image.oid
                if (earlier := by_key.pop(key, None)) is not None:
                    self.size -= ARCHIVE_ROW_BYTES + len(earlier[1].data or b"")
                by_key[key] = (op, image)

    def latest(self) -> list[Image]:
        """Return the latest image of each object."""
        by_id = {image.oid: image for _, image in self.by_key.values()}
        for _, _, images, _ in self._recent:
            for image in images:
                by_id[image.oid] = image
        return list(by_id.values())

    def count(self) -> int:
        """Return the number of buffered images, including replaced ones that are not compacted."""
        return len(self.by_key) + sum(len(images) for _, _, images, _ in self._recent)

    def take_upto(self, op: int) -> PendingImages:
        """Remove the images of all operations up to `op`, and return them."""
        taken = PendingImages()
        for key, (last, image) in self.by_key.items():
            if last > op:
                break
            taken.by_key[key] = last, image
            taken.size += image_size(image)
        for key in taken.by_key:
            del self.by_key[key]
        while self._recent and self._recent[0][0] <= op:
            taken._append(*self._recent.popleft())
        self._recent_size -= taken._recent_size
        self.size -= taken.size
        return taken

    def drop_upto(self, op: int) -> None:
        """Drop the images of all operations up to `op`."""
        self.take_upto(op)

    def merge_older(self, older: PendingImages) -> None:
        """Add the images in `older` that were not replaced since; `older` becomes invalid."""
        older.compact()
        merged = older.by_key
        size = older.size + self.size
        for key, newer in self.by_key.items():
            earlier = merged.pop(key, None)
            if earlier is not None:
                size -= image_size(earlier[1])
            merged[key] = newer
        self.by_key = merged
        self.size = size

    def ops(self) -> list[int]:
        """Return the operations of the buffered images, in order and with repetitions."""
        return [op for op, _ in self.by_key.values()] + [op for op, _, _, _ in self._recent]

    def check_invariants(self) -> None:
        """Assert that the order and the size are correct."""
        ops = self.ops()
        assert ops == sorted(ops), "images are in the order of operations"
        assert self._recent_size == sum(size for _, _, _, size in self._recent) <= RECENT_BYTES
        images = self._recent_size + sum(image_size(image) for _, image in self.by_key.values())
        assert self.size == images


def image_size(image: Image) -> int:
    """Approximate memory that an image takes."""
    return ARCHIVE_ROW_BYTES + (0 if image.data is None else len(image.data))


def checked_kinds(images: Sequence[Image]) -> set[str]:
    """Return the kinds of images. ValueError if PostgreSQL cannot store one, which would block archiving."""
    kinds = set()
    for image in images:
        if not 0 <= image.oid < 1 << 64 or not 0 <= image.schema <= MAX_SCHEMA:
            raise ValueError(
                f"object {image.oid:x} of kind {image.kind!r}, schema {image.schema}: out of range"
            )
        if image.kind not in kinds:
            if not image.kind.isprintable() or len(image.kind) > NAME_CHARS:
                raise ValueError(f"object {image.oid:016x}: {image.kind[:NAME_CHARS]!r} cannot be a kind")
            kinds.add(image.kind)
    return kinds
