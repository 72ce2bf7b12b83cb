"""The baseline of a large stored list, whose items are packed in blocks.

A list cannot record its own changes, because functions such as `heapq.heappush` bypass its methods. All
blocks are therefore compared, and only those that differ are checked and copied.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import pairwise, takewhile
from operator import eq
from typing import Any

from msgspec import Struct

from connserver.protocol.packing import array_header, reusable_packer
from partition.objects.baselines import Attributes, Update, checked_copy
from partition.objects.exact_form import exact_or_none, pack_exact, unpack_exact
from partition.objects.kinds import Field
from partition.objects.ownership import owns_field, owns_items
from partition.objects.shared_change import SharedPart

BLOCK_ITEMS = 128

_pack = reusable_packer()


class _Block(Struct, frozen=True):
    """Consecutive items, as a list in its `exact` and in its `stored` form."""

    count: int
    exact: bytes
    stored: bytes


class LargeList:
    """The packed blocks of a list."""

    __slots__ = ("_blocks", "_field", "stored")

    def __init__(self, field: Field, value: list[Any]) -> None:
        self._field = field
        parts = (value[start : start + BLOCK_ITEMS] for start in range(0, len(value), BLOCK_ITEMS))
        self._blocks = [_block(part, pack_exact(part)) for part in parts]
        self.stored = _as_list(self._blocks)

    def differs(self, value: Any) -> bool:
        start = 0
        for block in self._blocks:
            if exact_or_none(value[start : start + block.count]) != block.exact:
                return True
            start += block.count
        return start != len(value)

    def compare(self, attributes: Attributes, before: Attributes) -> Update | None:
        name, former = self._field.name, self._blocks
        if type(attributes[name]) is not list:
            raise ValueError("not a list")
        if not owns_field(attributes, before, name):
            attributes[name] = attributes[name].copy()
        blocks = self._current_blocks(attributes[name])
        if blocks == former or (stored := _as_list(blocks)) == self.stored:
            return None
        head = _common(former, blocks)
        tail = _common(reversed(former[head:]), reversed(blocks[head:]))
        old, new = (_as_list(each[head : len(each) - tail]) for each in (former, blocks))
        return Update(blocks, None, stored, SharedPart(name, old, new, _count(blocks[:head])))

    def _current_blocks(self, value: list[Any]) -> list[_Block]:
        blocks: list[_Block] = []
        shift = len(value) - _count(self._blocks)
        done = position = 0
        for block in self._blocks:
            # After an insertion or a deletion, the items behind it have moved.
            for start in (position, position + shift) if shift else (position,):
                stop = start + block.count
                if done <= start <= stop <= len(value) and self._is_intact(block, value[start:stop]):
                    self._renew(blocks, value, done, start)
                    blocks.append(block)
                    done = stop
                    break
            position += block.count
        self._renew(blocks, value, done, len(value))
        return blocks

    def _is_intact(self, block: _Block, items: list[Any]) -> bool:
        return exact_or_none(items) == block.exact and owns_items(items, self._field.type.levels)

    def _renew(self, blocks: list[_Block], value: list[Any], begin: int, end: int) -> None:
        """Check these items, replace them by copies, and append their blocks."""
        if begin == end:
            return
        while blocks and blocks[-1].count + end - begin <= BLOCK_ITEMS:
            begin -= blocks.pop().count  # a growing list must not end in many small blocks
        count = -(-(end - begin) // BLOCK_ITEMS)
        for start, stop in pairwise(begin + (end - begin) * number // count for number in range(count + 1)):
            items = value[start:stop]
            items, exact = checked_copy(self._field.type, items, exact_or_none(items), is_transient=False)
            value[start:stop] = items
            blocks.append(_block(items, exact))

    def commit(self, update: Update) -> bool:
        self._blocks, self.stored = update.state, update.stored
        return True

    def restore(self, attributes: Attributes, before: Attributes) -> None:
        before[self._field.name] = [item for block in self._blocks for item in unpack_exact(block.exact)]


def _block(items: list[Any], exact: bytes) -> _Block:
    stored = _pack(items)
    return _Block(len(items), exact, exact if stored == exact else stored)


def _count(blocks: Iterable[_Block]) -> int:
    return sum(block.count for block in blocks)


def _common(former: Iterable[_Block], current: Iterable[_Block]) -> int:
    """The number of leading blocks that are equal."""
    return sum(takewhile(bool, map(eq, former, current)))


def _as_list(blocks: Sequence[_Block]) -> bytes:
    items = (block.stored[len(array_header(block.count)) :] for block in blocks)
    return b"".join((array_header(_count(blocks)), *items))
