"""Patches: how the stored form of a large object has changed, so that the log need not contain all of it.

A patch is made of the bytes alone, so it covers fields, entries of lists and maps, and what is nested in
them, in every language of plugins. It lists which parts of the old form are replaced; all others stay.
"""

from __future__ import annotations

from typing import Literal
from zlib import crc32

from connserver.cluster.messages import Image, Patch

ANCHOR_BYTES = 16
"""So many equal bytes show that both forms agree again after a change."""
SLACK_BYTES = 64
"""Agreeing parts are looked for so much further away than they would be if nothing was inserted."""
MAX_CHANGES = 64
"""With more replaced parts the whole object is as good, and finding them takes longer than writing it."""


def make_patch(old: Image, new: Image) -> Patch | None:
    """The patch from one image of an object to the next; None if the whole image is as good."""
    before, after = old.data, new.data
    if before is None or after is None or (old.kind, old.schema) != (new.kind, new.schema):
        return None
    at, there, size = 0, 0, 0
    patch = Patch(new.oid, len(before), crc32(after), [], [], [])
    while True:
        same = _equal_bytes(before, at, after, there)
        at, there = at + same, there + same
        if at == len(before) and there == len(after):
            return patch
        dropped, inserted = _next_agreement(before, at, after, there)
        patch.keep.append(same)
        patch.drop.append(dropped)
        patch.insert.append(after[there : there + inserted])
        at, there, size = at + dropped, there + inserted, size + inserted
        if len(patch.keep) > MAX_CHANGES or 2 * size > len(after):
            return None


def make_short_patch(old: Image, new: Image) -> Patch | None:
    """A patch that replaces one part, from the first to the last difference. For small objects it takes a
    tenth of the time of `make_patch`."""
    before, after = old.data, new.data
    if before is None or after is None or (old.kind, old.schema) != (new.kind, new.schema):
        return None
    size = min(len(before), len(after))
    keep = _equal_begin(before, after, size, "big")
    size -= keep
    end = _equal_begin(before[len(before) - size :], after[len(after) - size :], size, "little")
    insert = after[keep : len(after) - end]
    if 4 * len(insert) > 3 * len(after):
        return None
    return Patch(new.oid, len(before), crc32(after), [keep], [len(before) - end - keep], [insert])


def _equal_begin(one: bytes, other: bytes, size: int, order: Literal["big", "little"]) -> int:
    """How many of `size` bytes are equal from the beginning on, or from the end with the order "little"."""
    difference = int.from_bytes(one[:size], order) ^ int.from_bytes(other[:size], order)
    return size - (difference.bit_length() + 7) // 8


def apply_patch(old: Image | None, patch: Patch) -> Image:
    """The image after a patch; ValueError if it was not made for this one."""
    if old is None or old.data is None or len(old.data) != patch.length:
        raise ValueError(f"a patch of object {patch.oid:016x} is not for its present image")
    parts: list[bytes] = []
    at = 0
    for keep, drop, insert in zip(patch.keep, patch.drop, patch.insert, strict=True):
        parts += old.data[at : at + keep], insert
        at += keep + drop
    data = b"".join((*parts, old.data[at:]))
    if crc32(data) != patch.crc:
        raise ValueError(f"a patch of object {patch.oid:016x} does not give the image that was written")
    return Image(old.oid, old.kind, old.schema, data)


def _equal_bytes(one: bytes, at: int, other: bytes, there: int) -> int:
    """How many bytes are equal from these positions on. Compares growing, then shrinking parts."""
    begin, most = at, min(len(one) - at, len(other) - there)
    view = memoryview(one)
    size = 64
    while at - begin + size <= most and other.startswith(view[at : at + size], there):
        at, there, size = at + size, there + size, 2 * size
    while size:
        if at - begin + size <= most and other.startswith(view[at : at + size], there):
            at, there = at + size, there + size
        size //= 2
    return at - begin


def _next_agreement(old: bytes, at: int, new: bytes, there: int) -> tuple[int, int]:
    """How many bytes of each are to be skipped until both agree again, or end."""
    skip = 1
    while there + skip + ANCHOR_BYTES <= len(new):
        anchor = new[there + skip : there + skip + ANCHOR_BYTES]
        found = at + skip
        if old[found : found + ANCHOR_BYTES] != anchor:
            found = old.find(anchor, at, at + 2 * skip + SLACK_BYTES)
        if found >= 0:
            return found - at, skip
        skip *= 2
    return len(old) - at, len(new) - there
