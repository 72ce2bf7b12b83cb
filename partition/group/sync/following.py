"""Views that follow an entry of a fast field (`ctx.follow`). They move just before the room publishes."""

from __future__ import annotations

from connserver.limits import LARGEST_INTEGER
from connserver.protocol.objects import Object
from partition.callbacks.effects import Follow
from partition.group.rooms.room import Room
from partition.group.rooms.room_registry import RoomRegistry
from partition.group.sync.grid import View

NOWHERE: View = (float(LARGEST_INTEGER), float(LARGEST_INTEGER), 0.0)
"""The view of a follower whose entry has never existed: without one it would see everything."""


def followed_view(room: Object | None, follow: Follow, last: View | None) -> View:
    """The circle around the followed entry, or the last view while there is no such entry."""
    field, key, (x, y), radius = follow
    try:
        entry = dict.__getitem__(room.__dict__[field], key)  # bypasses change tracking
        return float(entry[x]), float(entry[y]), radius
    except (AttributeError, KeyError, TypeError, ValueError):  # a reload can also have changed the field
        return last or NOWHERE


def move_followers(rooms: RoomRegistry, room: Room, live: Object) -> None:
    """Move the views to where their entries are now.

    A view is stored only when its entry is gone; until then a new primary finds it again from the entry.
    """
    for viewer in room.followers.values():
        assert viewer.follow is not None
        view = followed_view(live, viewer.follow, None)
        if view is not NOWHERE and view != viewer.view:
            rooms.move_view(room, viewer, view)
            viewer.has_unsaved_view = True
        elif view is NOWHERE and viewer.has_unsaved_view:
            rooms.set_view(room, viewer, viewer.view)
            viewer.has_unsaved_view = False
