"""`KeyedRandom`: a `random.Random` whose output reveals neither its key nor any other output."""

from __future__ import annotations

from hashlib import blake2b, shake_128
from os import urandom
from random import Random
from struct import Struct
from typing import Any, Final

KEY_BYTES: Final = 32

_words_of: Final = Struct("<8Q").unpack


class KeyedRandom(Random):
    """Draws from BLAKE2b of a secret key and a counter.

    `seed(value)` asks for a reproducible sequence, and turns it into Python's ordinary generator.
    """

    def __init__(self, key: bytes = b"") -> None:
        self._key = key or urandom(KEY_BYTES)  # empty once it has been seeded
        self._blocks = 0
        self._words: list[int] = []
        self.gauss_next: float | None = None

    def _next_block(self) -> bytes:
        self._blocks += 1
        return blake2b(self._key + self._blocks.to_bytes(8)).digest()

    def _next_words(self) -> list[int]:
        self._words = list(_words_of(self._next_block()))
        return self._words

    def random(self) -> float:
        """Return a number from 0 up to 1."""
        if not self._key:
            return super().random()
        return ((self._words or self._next_words()).pop() >> 11) * 2.0**-53

    def getrandbits(self, k: int, /) -> int:
        """Return an integer with `k` random bits."""
        if not self._key or k < 0:
            return super().getrandbits(k)
        if k <= 64:
            return (self._words or self._next_words()).pop() >> (64 - k)
        return int.from_bytes(self.randbytes((k + 7) // 8)) >> (-k % 8)

    def randbytes(self, n: int) -> bytes:
        """Return `n` random bytes."""
        if not self._key or n < 0:
            return super().randbytes(n)
        block = self._next_block()
        return block[:n] if n <= len(block) else shake_128(block).digest(n)

    def seed(self, a: Any = None, version: int = 2) -> None:
        """Begin the sequence of `Random(a)`. Without a seed, be unpredictable again."""
        super().seed(a, version)
        self._key = urandom(KEY_BYTES) if a is None else b""
        self._words = []

    def getstate(self) -> tuple[Any, ...]:
        """Return the state for `setstate`."""
        if not self._key:
            return super().getstate()
        return self._key, self._blocks, tuple(self._words), self.gauss_next

    def setstate(self, state: tuple[Any, ...]) -> None:
        """Continue from a result of `getstate`, also one of an ordinary generator."""
        if isinstance(state[0], bytes):
            self._key, self._blocks, words, self.gauss_next = state
            self._words = list(words)
        else:
            super().setstate(state)
            self._key = b""
