"""A logarithmic latency histogram. Buckets are at most 3% wide, so millions of samples need little memory."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

_BITS: Final = 5


def bucket(us: int) -> int:
    """The bucket of a latency in microseconds."""
    shift = max(us.bit_length() - _BITS - 1, 0)
    return (shift << _BITS) + (us >> shift)


def lower_bound(number: int) -> int:
    """The smallest latency in a bucket."""
    shift = max((number >> _BITS) - 1, 0)
    return (number - (shift << _BITS)) << shift


def count_buckets(latencies: Iterable[int]) -> Counter[int]:
    """Return the number of latencies in each bucket."""
    counts: Counter[int] = Counter()
    for us, count in Counter(latencies).items():
        counts[bucket(max(us, 0))] += count
    return counts


def quantile(counts: Mapping[int, int], share: float) -> float:
    """Return a quantile of the latency in microseconds, or 0 if the histogram is empty."""
    remaining = share * sum(counts.values())
    for number in sorted(counts):
        remaining -= counts[number]
        if remaining <= 0:
            return (lower_bound(number) + lower_bound(number + 1) - 1) / 2
    return 0.0
