"""A sorted set of keys in chunks, so that no operation visits all keys.

The chunks are packed. Lists would take three times the memory, and the garbage collector would block the
worker while it visits their keys.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator

import msgspec

from connserver.protocol.packing import reusable_packer
from partition.objects.search.keys import KeyRange, beyond

CHUNK_KEYS = 64

pack_keys = reusable_packer()
unpack_keys = msgspec.msgpack.Decoder(list[bytes]).decode


class SortedKeys:
    """Invariant: a chunk has the keys from its start up to the next one's. Only the first can be empty."""

    def __init__(self) -> None:
        self._chunks = [pack_keys([])]
        self._starts = [b""]
        self._sizes = [0]

    def add(self, key: bytes) -> None:
        """Add a key, unless it is present."""
        number, chunk = self._chunk_of(key)
        position = bisect_left(chunk, key)
        if position < len(chunk) and chunk[position] == key:
            return
        chunk.insert(position, key)
        if len(chunk) > CHUNK_KEYS:
            chunk, upper = chunk[: CHUNK_KEYS // 2], chunk[CHUNK_KEYS // 2 :]
            self._chunks.insert(number + 1, pack_keys(upper))
            self._starts.insert(number + 1, upper[0])
            self._sizes.insert(number + 1, len(upper))
        self._chunks[number], self._sizes[number] = pack_keys(chunk), len(chunk)

    def remove(self, key: bytes) -> None:
        """Remove a key that is present."""
        number, chunk = self._chunk_of(key)
        chunk.remove(key)
        if chunk or not number:
            self._chunks[number], self._sizes[number] = pack_keys(chunk), len(chunk)
        else:
            del self._chunks[number], self._starts[number], self._sizes[number]

    def _chunk_of(self, key: bytes) -> tuple[int, list[bytes]]:
        number = bisect_right(self._starts, key) - 1
        return number, unpack_keys(self._chunks[number])

    def _position(self, key: bytes) -> tuple[int, int]:
        number, chunk = self._chunk_of(key)
        return number, bisect_left(chunk, key)

    def count(self, keys: KeyRange) -> int:
        """Return the number of keys in a range."""
        (first, start), (last, end) = map(self._position, keys)
        return sum(self._sizes[first:last]) + end - start if keys[0] < keys[1] else 0

    def batches(self, keys: KeyRange, *, descending: bool = False) -> Iterator[list[bytes]]:
        """Yield the keys in a range, a chunk at a time. The set may change between two of them."""
        while batch := self._first_batch(keys, descending):
            yield batch
            keys = beyond(keys, batch[-1], descending=descending)

    def _first_batch(self, keys: KeyRange, descending: bool) -> list[bytes]:
        low, high = keys
        step = -1 if descending else 1
        overlapping = range(bisect_right(self._starts, low) - 1, bisect_left(self._starts, high))
        for number in overlapping[::step]:
            chunk = unpack_keys(self._chunks[number])
            if batch := chunk[bisect_left(chunk, low) : bisect_left(chunk, high)]:
                return batch[::step]
        return []
