"""A sorted set of keys in chunks, so that no operation takes time in proportion to its size."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator

from partition.objects.search.keys import KeyRange, beyond

CHUNK_KEYS = 1_024
BATCH_KEYS = 128


class SortedKeys:
    """Invariant: a chunk has the keys from its start up to the next one's. Only the first can be empty."""

    def __init__(self) -> None:
        self.chunks: list[list[bytes]] = [[]]
        self._starts = [b""]

    def add(self, key: bytes) -> None:
        """Add a key."""
        number = bisect_right(self._starts, key) - 1
        chunk = self.chunks[number]
        insort(chunk, key)
        if len(chunk) > CHUNK_KEYS:
            half = len(chunk) // 2
            self.chunks[number : number + 1] = chunk[:half], chunk[half:]
            self._starts.insert(number + 1, chunk[half])

    def remove(self, key: bytes) -> None:
        """Remove a key that is present."""
        number, offset = self._position(key)
        del self.chunks[number][offset]
        if number and not self.chunks[number]:
            del self.chunks[number], self._starts[number]

    def _position(self, key: bytes) -> tuple[int, int]:
        number = bisect_right(self._starts, key) - 1
        return number, bisect_left(self.chunks[number], key)

    def count(self, keys: KeyRange) -> int:
        """Return the number of keys in a range."""
        (first, start), (last, end) = map(self._position, keys)
        return sum(map(len, self.chunks[first:last])) + end - start if keys[0] < keys[1] else 0

    def batches(self, keys: KeyRange, *, descending: bool) -> Iterator[list[bytes]]:
        """Yield the keys in a range. The set may change between two batches."""
        while batch := self._first_batch(keys, descending):
            yield batch
            keys = beyond(keys, batch[-1], descending=descending)

    def _first_batch(self, keys: KeyRange, descending: bool) -> list[bytes]:
        (first, start), (last, end) = map(self._position, keys)
        for number in range(last, first - 1, -1) if descending else range(first, last + 1):
            chunk = self.chunks[number]
            offsets = range(start if number == first else 0, end if number == last else len(chunk))
            if offsets:
                return list(map(chunk.__getitem__, offsets[:: -1 if descending else 1][:BATCH_KEYS]))
        return []
