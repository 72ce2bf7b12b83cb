"""Finds the objects of a transaction. An entity is reached through its home, as in `worlds.entity_calls`."""

from __future__ import annotations

from partition.features.core import Core
from partition.features.worlds.records import Locator, body_id, locator_id
from partition.messages.operations import Address


class Addresses:
    """Looks for objects in this group, and says where to look next."""

    def __init__(self, core: Core) -> None:
        self._dispatcher = core.dispatcher
        self._store = core.dispatcher.store
        self._objects = core.objects
        self._router = core.router

    def find(self, oid: int, *near: int) -> int:
        """Return the ID under which this group stores an object, or 0.

        An entity is looked for in the partitions of `near`, because its home is usually in another group.
        """
        if oid in self._store:
            return oid
        if not self._dispatcher.plugins.worlds:
            return 0
        for neighbor in near:
            if neighbor and (body := body_id(oid, neighbor)) in self._store:
                return body
        locator = self._objects.get(locator_id(oid), Locator)
        return locator.body if locator is not None and locator.body in self._store else 0

    def following(self, address: Address) -> Address | None:
        """Return where to look for an object that was not at this address, or None if it does not exist."""
        if address.body or not self._router.is_local(address.oid):
            return Address(address.oid, 0, address.epoch)  # ask its home
        locator = self._objects.get(locator_id(address.oid), Locator)
        if locator is None:
            return None
        if locator.epoch == address.epoch:
            return None  # that zone has been asked already, so a recovery has lost the entity
        return Address(address.oid, locator.body, locator.epoch)
