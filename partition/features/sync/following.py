"""Views that follow an entry of a fast field (`ctx.follow`). They move just before the room publishes."""

from __future__ import annotations

from connserver.limits import LARGEST_INTEGER
from connserver.protocol.objects import Object
from partition.features.dispatcher import Dispatcher
from partition.features.rooms.room import Room
from partition.features.rooms.room_registry import RoomRegistry
from partition.features.sync.grid import View
from partition.kernel.handlers.effects import Follow
from partition.kernel.turn import TurnBuilder
from partition.objects.schema.conversion import current_name

NOWHERE: View = (float(LARGEST_INTEGER), float(LARGEST_INTEGER), 0.0)
"""The view of a follower whose entry has never existed: without one it would see everything."""


def followed_view(room: Object | None, follow: Follow, last: View | None) -> View:
    """The circle around the followed entry, or the last view while there is no such entry."""
    field, key, (x, y), radius, _ = follow
    try:
        entry = dict.__getitem__(room.__dict__[field], key)  # bypasses change tracking
        return float(entry[x]), float(entry[y]), radius
    except AttributeError, KeyError, TypeError, ValueError:  # a reload can also have changed the field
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


class FollowedFields:
    """Keeps the names by which views follow their entries in step with the plugins."""

    def __init__(self, rooms: RoomRegistry, dispatcher: Dispatcher, turn: TurnBuilder) -> None:
        self._rooms = rooms
        self._dispatcher = dispatcher
        self._turn = turn

    def load(self) -> None:
        """Adopt renamed fields and coordinates, and stop following the fields that are gone.

        Runs after a change of plugins, and in a new primary, because a crash can interrupt that change.
        """
        removed: set[tuple[str, str]] = set()
        for room in list(self._rooms.with_objects()):
            if room.followers:
                self._turn.end_if_large()
                removed.update((room.kind, field) for field in self._update(room))
        for kind, field in sorted(removed):
            self._dispatcher.report(
                f"room {kind}: views followed the field {field!r}, which is no longer declared, so they stay "
                "where they are: call ctx.follow or ctx.view again for these members. To rename a field, use "
                "plugin.migrate(…, renamed=…)"
            )

    def _update(self, room: Room) -> set[str]:
        """Update the followers of one room, and return the followed fields that are gone."""
        image = self._dispatcher.store.image(room.object)
        kind = self._dispatcher.plugins.kinds.of_image(image) if image is not None else None
        removed: set[str] = set()
        if image is None or kind is None:
            return removed  # following continues when the plugin is attached again
        names: dict[tuple[str, int], str] = {}
        for viewer in list(room.followers.values()):
            assert viewer.follow is not None
            name, key, at, radius, schema = viewer.follow
            if schema != kind.schema and (name, schema) not in names:
                names[name, schema] = current_name(kind, image, name, schema)
            field = kind.fields.get(names.get((name, schema), name))
            if field is None:
                removed.add(name)
                self._rooms.set_follow(room, viewer, None)
                continue
            current_at = (field.shared.at if field.shared is not None else None) or at
            if (field.name, current_at) != (name, at):
                self._rooms.set_follow(room, viewer, (field.name, key, current_at, radius, kind.schema))
        return removed

    def check_invariants(self) -> None:
        """Every view follows a declared field, unless the room's plugin is detached."""
        for room in self._rooms.with_objects():
            declared = self._dispatcher.plugins.rooms.get(room.kind)
            if declared is not None and declared.kind is not None:
                follows = (viewer.follow for viewer in room.followers.values())
                assert all(follow and follow[0] in declared.kind.fields for follow in follows)
