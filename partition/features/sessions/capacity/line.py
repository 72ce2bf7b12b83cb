"""The logins that wait for a slot in one group, in the order of their arrival.

Nothing here is stored. A login carries the time at which its gateway received it, and gateways resend their
unanswered logins, so the order survives failovers and splits.

A login creates its user object only at its turn. A kick makes a waiting client log in again.

A login has three positions:

* Its *index* in this group's line counts from 0.
* Its *rank* is that index plus 1. The group reports a sample of ranks to the first group.
* Its *place* is in the line of all groups together, and is what its client sees. The first group answers with
  the places of the sampled ranks, and those in between are interpolated.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from math import inf
from typing import Final, NamedTuple

from connserver.limits import LINE_LOGINS, LINE_LOGINS_PER_USER, LINE_MEMORY_S
from partition.messages.operations import Binding

SAMPLE_SPACING: Final = 20
"""Samples are this fraction of their rank apart, so the front of the line is exact."""

TOLERATED_GROWTH: Final = 1.2
"""A place that has grown by less is not sent. Estimates vary, and users who were ahead come and go."""

UPDATES_PER_ROUND: Final = 50
"""Each round updates the places of this many clients at the front, and of as many others in rotation."""


class Waiter(NamedTuple):
    """One login in the line."""

    arrived: float
    binding: Binding
    user: int


class Line:
    """Times are Unix seconds."""

    def __init__(self) -> None:
        self.waiters: list[Waiter] = []
        self._by_binding: dict[Binding, Waiter] = {}
        self._by_user: dict[int, list[Waiter]] = {}
        self._absent: OrderedDict[int, tuple[float, float]] = OrderedDict()
        """By user who has left the line: when they arrived, and when they left."""
        self._told: dict[Binding, float] = {}
        """The place that each listening client has; infinity before the first."""
        self._untold: dict[Binding, Waiter] = {}
        """The listening clients that have not been sent a place yet."""
        self._sampled: list[Waiter] = []
        """The line at the time of the latest `sample`."""
        self._rotation = 0
        """The index at which the latest round's updates behind the front began."""

    def of_user(self, user: int) -> list[Waiter]:
        """Return a user's logins."""
        return list(self._by_user.get(user, ()))

    def has_room_for(self, user: int) -> bool:
        """Whether another login of this user can join."""
        return len(self.waiters) < LINE_LOGINS and len(self.of_user(user)) < LINE_LOGINS_PER_USER

    def join(self, binding: Binding, user: int, arrived: float, *, listens: bool) -> float:
        """Add a login, and return its time of arrival. A user who has been waiting keeps their place."""
        if user in self._absent:
            first_arrived, _ = self._absent[user]
            arrived = min(arrived, first_arrived)
        if user in self._by_user:
            arrived = min(arrived, self._by_user[user][0].arrived)
        waiter = self._by_binding[binding] = Waiter(arrived, binding, user)
        insort(self.waiters, waiter)
        self._by_user.setdefault(user, []).append(waiter)
        if listens:
            self._told[binding] = inf
            self._untold[binding] = waiter
        return arrived

    def leave(self, binding: Binding, now: float) -> None:
        """Remove a login if it is in the line, and remember its user's place."""
        waiter = self._by_binding.pop(binding, None)
        if waiter is None:
            return
        del self.waiters[bisect_left(self.waiters, waiter)]
        self._by_user[waiter.user].remove(waiter)
        if not self._by_user[waiter.user]:
            del self._by_user[waiter.user]
        self._told.pop(binding, None)
        self._untold.pop(binding, None)
        self.forget(waiter.user)  # so that `_absent` stays in the order of leaving
        self._absent[waiter.user] = waiter.arrived, now

    def forget(self, user: int) -> None:
        """Drop the remembered place of a user."""
        self._absent.pop(user, None)

    def expire(self, now: float) -> None:
        """Drop the places of the users who have not returned in time."""
        while self._absent:
            _, left = next(iter(self._absent.values()))
            # Without `abs`, a clock that is set back by an hour would stop all expiry for that hour.
            if abs(now - left) < LINE_MEMORY_S:
                return
            self._absent.popitem(last=False)

    def sample(self) -> list[tuple[int, float]]:
        """Return the line for a `SlotReport`."""
        self._sampled = self.waiters.copy()
        return [(rank, self._sampled[rank - 1].arrived) for rank in _sampled_ranks(len(self._sampled))]

    def updates(self, places: Sequence[int]) -> Iterator[tuple[Binding, int]]:
        """Yield the clients to tell a new place, given the `places` of the latest sample."""
        ranks = _sampled_ranks(len(self._sampled))[: len(places)]  # the last places may be unknown
        for index in self._due_indexes(max(ranks, default=0)):
            binding = self._sampled[index].binding
            place = _interpolate(index + 1, ranks, places)
            told = self._told.get(binding)
            if told is None:
                continue  # the client does not listen, or has left since the sample
            if place < told or place > told * TOLERATED_GROWTH:
                self._told[binding] = place
                self._untold.pop(binding, None)
                yield binding, place

    def _due_indexes(self, length: int) -> list[int]:
        """Advance the rotation, and return the indexes below `length` that this round updates."""
        self._rotation += UPDATES_PER_ROUND
        if self._rotation >= length:
            self._rotation = UPDATES_PER_ROUND
        front = range(UPDATES_PER_ROUND)
        others = range(self._rotation, self._rotation + UPDATES_PER_ROUND)
        new = [bisect_left(self._sampled, waiter) for waiter in self._untold.values()]
        return [index for index in (*front, *others, *new) if index < length]


def _sampled_ranks(length: int) -> list[int]:
    ranks = []
    rank = 0
    while rank < length:
        rank = min(rank + 1 + rank // SAMPLE_SPACING, length)
        ranks.append(rank)
    return ranks


def _interpolate(rank: int, ranks: Sequence[int], places: Sequence[int]) -> int:
    """Estimate the place of a rank, given the `places` of the sampled `ranks`."""
    above = bisect_left(ranks, rank)
    if ranks[above] == rank:
        return places[above]
    below = above - 1
    slope = (places[above] - places[below]) / (ranks[above] - ranks[below])
    return places[below] + round(slope * (rank - ranks[below]))
