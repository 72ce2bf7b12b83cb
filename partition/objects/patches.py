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
MAX_REPLACEMENTS = 64
"""With more replaced parts the whole object is as good, and finding them takes longer than writing it."""


def make_patch(old: Image, new: Image) -> Patch | None:
    """The patch from one image of an object to the next; None if the whole image is as good."""
    before, after = old.data, new.data
    if before is None or after is None or (old.kind, old.schema) != (new.kind, new.schema):
        return None
    old_at, new_at, size = 0, 0, 0
    patch = Patch(new.oid, len(before), crc32(after), [], [], [])
    while True:
        same = _matching_length(before, old_at, after, new_at)
        old_at, new_at = old_at + same, new_at + same
        if old_at == len(before) and new_at == len(after):
            return patch
        dropped, inserted = _next_match(before, old_at, after, new_at)
        patch.keep.append(same)
        patch.drop.append(dropped)
        patch.insert.append(after[new_at : new_at + inserted])
        old_at, new_at, size = old_at + dropped, new_at + inserted, size + inserted
        if len(patch.keep) > MAX_REPLACEMENTS or 2 * size > len(after):
            return None


def make_short_patch(old: Image, new: Image) -> Patch | None:
    """A patch that replaces one part, from the first to the last difference. For small objects it takes a
    tenth of the time of `make_patch`."""
    before, after = old.data, new.data
    if before is None or after is None or (old.kind, old.schema) != (new.kind, new.schema):
        return None
    size = min(len(before), len(after))
    keep = _common_prefix(before, after, size, "big")
    size -= keep
    end = _common_prefix(before[len(before) - size :], after[len(after) - size :], size, "little")
    insert = after[keep : len(after) - end]
    if 4 * len(insert) > 3 * len(after):
        return None
    return Patch(new.oid, len(before), crc32(after), [keep], [len(before) - end - keep], [insert])


def _common_prefix(old: bytes, new: bytes, size: int, order: Literal["big", "little"]) -> int:
    """How many of `size` bytes are equal from the beginning on, or from the end with the order "little"."""
    difference = int.from_bytes(old[:size], order) ^ int.from_bytes(new[:size], order)
    return size - (difference.bit_length() + 7) // 8


def apply_patch(old: Image | None, patch: Patch) -> Image:
    """The image after a patch; ValueError if it was not made for this one."""
    if old is None or old.data is None or len(old.data) != patch.length:
        raise ValueError(f"a patch of object {patch.oid:016x} is not for its present image")
    parts: list[bytes] = []
    old_at = 0
    for keep, drop, insert in zip(patch.keep, patch.drop, patch.insert, strict=True):
        parts += old.data[old_at : old_at + keep], insert
        old_at += keep + drop
    data = b"".join((*parts, old.data[old_at:]))
    if crc32(data) != patch.crc:
        raise ValueError(f"a patch of object {patch.oid:016x} does not give the image that was written")
    return Image(old.oid, old.kind, old.schema, data)


def _matching_length(old: bytes, old_at: int, new: bytes, new_at: int) -> int:
    """How many bytes are equal from these positions on. Compares growing, then shrinking parts."""
    begin, limit = old_at, min(len(old) - old_at, len(new) - new_at)
    view = memoryview(old)
    size = 64
    while old_at - begin + size <= limit and new.startswith(view[old_at : old_at + size], new_at):
        old_at, new_at, size = old_at + size, new_at + size, 2 * size
    while size:
        if old_at - begin + size <= limit and new.startswith(view[old_at : old_at + size], new_at):
            old_at, new_at = old_at + size, new_at + size
        size //= 2
    return old_at - begin


def _next_match(old: bytes, old_at: int, new: bytes, new_at: int) -> tuple[int, int]:
    """How many bytes of each are to be skipped until both agree again, or end."""
    skip = 1
    while new_at + skip + ANCHOR_BYTES <= len(new):
        anchor = new[new_at + skip : new_at + skip + ANCHOR_BYTES]
        match_at = old_at + skip
        if old[match_at : match_at + ANCHOR_BYTES] != anchor:
            match_at = old.find(anchor, old_at, old_at + 2 * skip + SLACK_BYTES)
        if match_at >= 0:
            return match_at - old_at, skip
        skip *= 2
    return len(old) - old_at, len(new) - new_at
