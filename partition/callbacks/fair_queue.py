"""A bounded queue in which nobody can take more than a fair share. No I/O."""

from __future__ import annotations

from collections import deque
from typing import Generic, TypeVar

T = TypeVar("T")


class FairQueue(Generic[T]):
    """Serves addresses round-robin, the users of each address round-robin, and each user's items in order."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._length = 0
        self._addresses: dict[str, dict[int, deque[T]]] = {}
        """Both dicts are in the order of service and have no empty values."""

    def __len__(self) -> int:
        return self._length

    def push(self, address: str, user: int, item: T) -> T | None:
        """Add an item. If the queue is full, drop and return the busiest caller's newest item."""
        self._addresses.setdefault(address, {}).setdefault(user, deque()).append(item)
        if self._length < self._capacity:
            self._length += 1
            return None
        # `max` returns the first of equals, so a tie goes against the newcomer
        address = max(
            [address, *self._addresses], key=lambda key: sum(map(len, self._addresses[key].values()))
        )
        users = self._addresses[address]
        user = max([user, *reversed(users)], key=lambda key: len(users.get(key, ())))
        dropped = users[user].pop()
        if not users[user]:
            del users[user]
        if not users:
            del self._addresses[address]
        return dropped

    def pop(self) -> T:
        """Remove and return the next item. The queue must not be empty."""
        address = next(iter(self._addresses))
        users = self._addresses.pop(address)
        user = next(iter(users))
        items = users.pop(user)
        item = items.popleft()
        if items:
            users[user] = items
        if users:
            self._addresses[address] = users
        self._length -= 1
        return item
