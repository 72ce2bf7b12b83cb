"""The baseline of a large stored list, whose items are packed in blocks.

A list cannot record its own changes, because functions such as `heapq.heappush` bypass its methods. All
blocks are therefore compared, and only those that differ are checked and copied.

Items that can only be replaced are compared by identity: scalars, and the plain forms of decoded values. All
others are packed again.
"""

from __future__ import annotations

import marshal
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from operator import is_
from typing import Any

from msgspec import Struct

from connserver.protocol.packing import array_header, reusable_packer
from partition.objects.exact_form import exact_or_none, pack_exact, unpack_exact
from partition.objects.schema.kinds import Field
from partition.objects.shared_change import SharedPart
from partition.objects.tracking.baselines import Attributes, Update, checked_copy
from partition.objects.tracking.ownership import owns_field, owns_items

BLOCK_ITEMS = 128
BLOCK_BYTES = 2_048
"""A block of large items has fewer of them, so that it has about this size."""
MAX_SMALL_BLOCKS = 32
"""Beyond this many, the overhead of more blocks outweighs what their size saves."""
MAX_SLICES = 4
"""A list that has changed in more places is diffed as a whole, which limits its splices."""

_GRIDS = frozenset(f"list of list of {cell}" for cell in ("integer", "number", "boolean"))
_pack = reusable_packer()


class _Block(Struct, frozen=True, eq=False):
    """Consecutive items: the `exact` form of their list, and their `stored` forms.

    They are compared with `items` by identity, if there are any, and otherwise with `packed`.
    """

    count: int
    exact: bytes
    stored: bytes | memoryview
    items: list[Any]
    packed: bytes | None


class LargeList:
    """The packed blocks of a list, whose exact form has `size` bytes."""

    __slots__ = (
        "_block_items",
        "_blocks",
        "_by_identity",
        "_field",
        "_length",
        "_pack",
        "intact",
        "stored",
    )

    def __init__(self, field: Field, value: list[Any], size: int) -> None:
        self._field = field
        self._by_identity = field.codec is not None or field.type.levels == 1
        self._pack = _pack_grid if field.type.name in _GRIDS and not self._by_identity else exact_or_none
        self._length = len(value)
        step = self._block_items = _block_items(len(value), size)
        parts = (value[start : start + step] for start in range(0, len(value), step))
        self._blocks = [self._block(part, pack_exact(part)) for part in parts]
        self.stored = _as_list(self._blocks)
        self.intact = (0, 0)
        """How many items at the start and at the end the next `compare` can assume to be unchanged."""

    def begin(self, value: Any) -> None:
        """Start a transaction."""
        self.intact = (0, 0)

    def differs(self, value: Any) -> bool:
        start = 0
        for block in self._blocks:
            items = value[start : start + block.count]
            if not self._is_identical(block, items) and self._pack(items) != block.packed:
                return True
            start += block.count
        return start != len(value)

    def compare(self, attributes: Attributes, before: Attributes) -> Update | None:
        name = self._field.name
        if type(attributes[name]) is not list:
            raise ValueError("not a list")
        if not owns_field(attributes, before, name):
            attributes[name] = attributes[name].copy()
        blocks = self._current_blocks(attributes[name])
        if blocks == self._blocks:
            return None
        stored = _as_list(blocks)
        if stored == self.stored:
            return None  # some items were packed again, but are the same
        parts = tuple(self._changed_slices(blocks)) if self._field.shared else ()
        if len(parts) > MAX_SLICES:
            parts = (SharedPart(name, self.stored, stored, 0),)
        return Update((blocks, len(attributes[name])), None, stored, parts)

    def _current_blocks(self, value: list[Any]) -> list[_Block]:
        """Return the blocks of a list: the former ones that are still in it, and new ones for the gaps."""
        blocks: list[_Block] = []
        growth = len(value) - self._length
        head, tail = self.intact
        done = 0  # how many items of `value` are in `blocks`
        position = 0  # where this block began in the former list
        shift = 0  # how far the last block that was found has moved
        for block in self._blocks:
            if position + block.count <= head:
                start = position
            elif position >= self._length - tail:
                start = position + growth
            else:  # after an insertion or a deletion, the items behind it have moved
                start = self._find(block, value, done, position + shift, position + growth)
            if start >= done:
                if start > done:
                    self._renew(blocks, value, done, start)
                blocks.append(block)
                done = start + block.count
                shift = start - position
            position += block.count
        if done < len(value):
            self._renew(blocks, value, done, len(value))
        return blocks

    def _find(self, block: _Block, value: list[Any], done: int, likely: int, possible: int) -> int:
        """Return where the items of a block are now, at `done` or later; -1 if they are not found."""
        if self._is_at(block, value, likely):
            return likely
        if possible != likely and possible >= done and self._is_at(block, value, possible):
            return possible
        with suppress(ValueError):
            first = (block.items or unpack_exact(block.exact))[0]
            start = value.index(first, max(done, likely - block.count), likely + block.count)
            if start not in (likely, possible) and self._is_at(block, value, start):
                return start
        return -1

    def _is_identical(self, block: _Block, items: list[Any]) -> bool:
        return self._by_identity and len(items) == block.count and all(map(is_, items, block.items))

    def _is_at(self, block: _Block, value: list[Any], start: int) -> bool:
        """Whether a block's items are at this position. If so, the plugin no longer refers to them."""
        items = value[start : start + block.count]
        if self._is_identical(block, items):
            return True
        if (block.items and items != block.items) or self._pack(items) != block.packed:
            return False
        if block.items:
            value[start : start + block.count] = block.items
        elif not owns_items(items, self._field.type.levels):
            if self._field.type.decode is None:
                return False  # only a check can tell bytes from a bytearray
            value[start : start + block.count] = unpack_exact(block.exact)
        return True

    def _renew(self, blocks: list[_Block], value: list[Any], begin: int, end: int) -> None:
        """Check these items, replace them by copies, and append their blocks."""
        while blocks and blocks[-1].count + end - begin <= self._block_items:
            begin -= blocks.pop().count  # a growing list must not end in many small blocks
        length = end - begin
        count = (length + self._block_items - 1) // self._block_items
        even_bounds = (begin + length * number // count for number in range(count + 1))
        for start, stop in pairwise(even_bounds):
            items = value[start:stop]
            items, exact = checked_copy(self._field.type, items, exact_or_none(items), is_transient=False)
            value[start:stop] = items
            blocks.append(self._block(items, exact))

    def _block(self, items: list[Any], exact: bytes) -> _Block:
        stored = _pack(items)
        body = memoryview(exact if stored == exact else stored)[len(array_header(len(items))) :]
        packed = exact if self._pack is exact_or_none else self._pack(items)
        return _Block(len(items), exact, body, items if self._by_identity else [], packed)

    def _changed_slices(self, blocks: list[_Block]) -> Iterator[SharedPart]:
        """Yield each run of new blocks, with the former ones that it replaces."""
        former = self._blocks
        end = _Block(0, b"", b"", [], None)  # it follows both lists, and so closes the last run
        numbers = {block: number for number, block in enumerate((*former, end))}
        run: list[_Block] = []
        expected = position = 0
        for block in (*blocks, end):
            if (number := numbers.get(block)) is None:
                run.append(block)
                continue
            if run or number > expected:
                yield SharedPart(self._field.name, _as_list(former[expected:number]), _as_list(run), position)
                position += sum(each.count for each in run)
                run = []
            expected = number + 1
            position += block.count

    def commit(self, update: Update) -> bool:
        self._blocks, self._length = update.state
        self.stored = update.stored
        self._block_items = _block_items(self._length, len(self.stored))
        return True

    def restore(self, attributes: Attributes, before: Attributes) -> None:
        before[self._field.name] = [
            item for block in self._blocks for item in block.items or unpack_exact(block.exact)
        ]


def _pack_grid(rows: list[Any]) -> bytes | None:
    """Pack numbers as strictly as `pack_exact`, but twice as fast. The result is only ever compared."""
    try:
        return marshal.dumps(rows, 2)  # later versions depend on reference counts
    except ValueError:
        return None


def _block_items(length: int, size: int) -> int:
    """Return the number of items per block, for a list of this length and packed size."""
    if not length:
        return BLOCK_ITEMS
    by_size = length * BLOCK_BYTES // size
    return min(max(1, by_size, length // MAX_SMALL_BLOCKS), BLOCK_ITEMS)


def _as_list(blocks: Sequence[_Block]) -> bytes:
    header = array_header(sum([block.count for block in blocks]))
    return b"".join([header, *[block.stored for block in blocks]])
