"""A bounded queue in which nobody can take more than a fair share. No I/O."""

from __future__ import annotations

from collections import OrderedDict, deque


class FairQueue[T]:
    """Serves addresses round-robin, the users of each address round-robin, and each user's items in order."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._length = 0
        self._addresses: OrderedDict[str, OrderedDict[int, deque[T]]] = OrderedDict()
        """Both dicts are in the order of service and have no empty values. A plain dict would need linear
        time to find its first key after many removals."""

    def __len__(self) -> int:
        return self._length

    def push(self, address: str, user: int, item: T) -> T | None:
        """Add an item. If the queue is full, drop and return the busiest caller's newest item."""
        self._addresses.setdefault(address, OrderedDict()).setdefault(user, deque()).append(item)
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
        address, users = self._addresses.popitem(last=False)
        user, items = users.popitem(last=False)
        item = items.popleft()
        if items:
            users[user] = items
        if users:
            self._addresses[address] = users
        self._length -= 1
        return item
