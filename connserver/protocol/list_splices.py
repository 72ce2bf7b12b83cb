"""Finds the splices that turn one list into another, in linear time.

Items are compared in their packed form, in which 1, 1.0 and True differ, as do maps with another key order.
The search is greedy, so the splices are always correct, but not always the smallest.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import accumulate, compress, count
from operator import ne
from typing import Any, Final

from msgspec import Raw
from msgspec.msgpack import Decoder

from connserver.protocol.packing import array_header

MAX_SPLICES: Final = 16
"""Per list. It bounds a client's work, because applying a splice can copy the whole list."""
ANCHOR_ITEMS: Final = 4
ANCHOR_BYTES: Final = 24
"""An anchor is a run of equal items that ends a splice. It needs enough items to be no coincidence in a list
with duplicates, and enough bytes to pay for the next splice.
"""

_split = Decoder(list[Raw]).decode
_unpack = Decoder().decode


def list_splices(before: bytes, after: bytes) -> list[list[Any]]:
    """Return `[at, dropped, added]` for each difference of two packed lists, to be applied in this order."""
    if before == after:
        return []
    old, new = _split(before), _split(after)
    head = _common_prefix(old, new)
    del old[:head], new[:head]
    if tail := _common_prefix(old[::-1], new[::-1]):
        del old[-tail:], new[-tail:]
    return [
        [head + at, dropped, _unpack(b"".join([array_header(added), *new[at : at + added]]))]
        for at, dropped, added in _changed_ranges(old, new)
    ]


def _changed_ranges(old: list[Raw], new: list[Raw]) -> list[tuple[int, int, int]]:
    """Return each range's index in `new`, and its lengths in both lists, whose first items must differ."""
    whole = [(0, len(old), len(new))]
    ranges: list[tuple[int, int, int]] = []
    at = kept = 0
    while old or new:
        dropped, added = _next_match(old, new) if len(ranges) + 1 < MAX_SPLICES else (len(old), len(new))
        ranges.append((at, dropped, added))
        same = _common_prefix(old[dropped:], new[added:])
        old, new = old[dropped + same :], new[added + same :]
        at, kept = at + added + same, kept + same
    return ranges if 2 * kept >= at else whole  # a small saving is not worth the clients' time


def _next_match(old: list[Raw], new: list[Raw]) -> tuple[int, int]:
    """Return how many items of each list to skip until they match again, or end."""
    skip = 1
    while anchor := _anchor(new[skip : skip + ANCHOR_BYTES]):
        # The same index comes first: among many equal items, an earlier match would shift all that follow.
        at = (
            skip if old[skip : skip + len(anchor)] == anchor else _find(anchor, old[: 3 * skip + len(anchor)])
        )
        if at is not None:
            overshoot = _common_prefix(old[:at][::-1], new[:skip][::-1])
            return at - overshoot, skip - overshoot
        skip *= 2
    return len(old), len(new)


def _anchor(items: list[Raw]) -> list[Raw]:
    """Return the anchor with which these items begin, which is empty if they are too few."""
    length = max(ANCHOR_ITEMS, _count_before(ANCHOR_BYTES, items))
    return items[:length] if length <= len(items) else []


def _find(anchor: list[Raw], items: list[Raw]) -> int | None:
    """Return the index at which an anchor's bytes first occur, unless that is inside an item."""
    position = b"".join(items).find(b"".join(anchor))
    if position < 0:
        return None
    at = _count_before(position, items)
    return at if items[at : at + len(anchor)] == anchor else None


def _count_before(position: int, items: list[Raw]) -> int:
    """Count the items that begin before a byte position; one more than all if they also end before it."""
    return bisect_left(list(accumulate(map(len, items), initial=0)), position)


def _common_prefix(old: list[Raw], new: list[Raw]) -> int:
    return next(compress(count(), map(ne, old, new)), min(len(old), len(new)))
