"""Checks a group's invariants after every event, at a cost that does not grow with its number of objects.

Only the objects that can have changed are checked: those that the store has handed out or written since the
last check, and those to which a game or a test has kept a reference, through which it can bypass the store.
Totals and registries, such as those of sessions and rooms, stay wrong once they are wrong, so an occasional
full check is enough for them.
"""

from __future__ import annotations

from sys import getrefcount
from typing import Any

from connserver.cluster.messages import Image
from connserver.protocol.objects import Object
from partition.group import Group
from partition.objects.store import Store

OBJECTS_PER_EVENT = 2
"""A group with n objects gets a full check after every n / OBJECTS_PER_EVENT events."""


class TrackingStore(Store):
    """A store that knows which of its objects can have changed."""

    def __init__(self) -> None:
        super().__init__()
        self._used: dict[int, Image | None] = {}
        """The objects to check, each with its image at the last check if that has been replaced."""
        self._events = 0

    def live(self, oid: int) -> Object | None:
        """See Store."""
        self._used.setdefault(oid)
        return super().live(oid)

    def transients_of(self, oid: int) -> tuple[Object, dict[str, Any]] | None:
        """See Store."""
        self._used.setdefault(oid)
        return super().transients_of(oid)

    def update(self, image: Image, live: Object | None = None) -> None:
        """See Store."""
        if self._used.get(image.oid) is None:
            self._used[image.oid] = self.image(image.oid)
        super().update(image, live)

    def check_event(self, group: Group) -> None:
        """Assert that the group of this store is still consistent after an event."""
        self._events += 1
        if self._events * OBJECTS_PER_EVENT >= len(self):
            self._events = 0
            group.check_invariants()
        else:
            group.check_objects(self._used)
        self._used = {
            oid: None for oid in self._used if oid in self._live and _references([self._live[oid]]) > _OWN
        }


def _references(values: list[Any]) -> int:
    """Return the highest reference count among these objects and the lists and maps inside them."""
    highest = 0
    while values:
        highest = max(highest, *map(getrefcount, values))
        values = [item for value in values for item in _contents(value) if isinstance(item, (list, dict))]
    return highest


def _contents(value: Any) -> Any:
    if isinstance(value, Object):
        return (value.__dict__,)
    return dict.values(value) if isinstance(value, dict) else value


_owner: list[list[Any]] = [[]]
_OWN = _references(_owner[:])
"""The count of a value that only its container refers to. It depends on the interpreter."""
