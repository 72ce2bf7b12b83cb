"""Interest management for fast fields: which entries each viewer has, and which it gets next."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from connserver.protocol.model import Message, Value
from partition.features.rooms.room import Viewer
from partition.features.sync.grid import Point, View, is_inside
from partition.features.sync.interest import InterestTracker, ViewDelta
from partition.features.sync.visibility import Part, Parts


class SpatialField:
    """One fast field whose entries have positions, filtered for the viewers that have a view."""

    def __init__(self, field: str, at: tuple[str, str]) -> None:
        self.field = field
        self._at = at
        """The names of an entry's two coordinates."""
        self._interest: InterestTracker[str] | None = None
        """None until a viewer has a view."""
        self.used = False
        """Whether a client may have only some of the entries."""

    def begin(self, entries: Value, viewers: Iterable[Viewer]) -> None:
        """Start filtering. Every viewer's client has all entries at this point."""
        assert isinstance(entries, dict)
        self._interest = InterestTracker()
        self.used = True
        for key, entry in entries.items():
            self._interest.put(key, self._position(entry))
        for viewer in viewers:
            self.update_viewer(viewer)

    def update_viewer(self, viewer: Viewer) -> None:
        """Apply a viewer's current view."""
        assert self._interest is not None
        self._interest.set_view(viewer.session, viewer.view)

    def leave(self, session: int) -> None:
        """Forget a viewer that has left."""
        if self._interest is not None:
            self._interest.forget(session)

    def add_parts(self, entries: Any, parts: Parts, own: dict[int, list[Part]]) -> None:
        """Compute the delta of each session that sees only some of the entries.

        `parts` holds the delta of the entire field, and receives the filtered deltas. `own` receives their
        keys by session. Sessions with identical deltas share one.
        """
        interest = self._interest
        field = self.field
        assert interest is not None
        change: Any = parts.get((field, ""))
        if change is None and interest.is_idle:
            return
        changed, removed = self._apply(change, entries, interest) if change else ({}, {})
        interest.begin()
        for session in interest.due():
            delta = interest.take_delta(session)
            if delta.entered or delta.left or delta.changed:
                keys = (
                    frozenset(delta.entered),
                    frozenset(delta.left),
                    frozenset(delta.changed),
                    delta.had_all,
                )
                part = field, keys
                if part not in parts:
                    parts[part] = self._difference(delta, entries, changed, removed)
                own.setdefault(session, []).append(part)
        interest.end()
        if not interest.has_views:
            self._interest = None
            self.used = False

    def _apply(
        self, change: Any, entries: Any, interest: InterestTracker[str]
    ) -> tuple[Message, dict[str, list[Value]]]:
        """Move the entries of a change. Returns their new values, and the paths removed within each."""
        changed = change["set"][self.field] if "set" in change else {}
        removed: dict[str, list[Value]] = {}
        for path in change.get("gone", ()):
            # [field, key] removes an entry, and a longer path removes something within it.
            if len(path) == 2:
                interest.drop(path[1])
            elif len(path) > 2:
                removed.setdefault(path[1], []).append(path)
        x, y = self._at
        for key in (*changed, *removed):
            entry = entries[key]
            interest.put(key, (entry[x], entry[y]))
        return changed, removed

    def _difference(
        self, delta: ViewDelta[str], entries: Message, changed: Message, removed: dict[str, list[Value]]
    ) -> Message:
        """Return one viewer's delta. `changed` and `removed` are the results of `_apply`."""
        field = self.field
        values = {}
        # If it is unknown what the client has of an entry, replace the entry entirely.
        gone = delta.left | delta.entered if delta.had_all else delta.left
        paths: list[Value] = [[field, key] for key in sorted(gone)] if gone else []
        for key in sorted(delta.entered):
            values[key] = entries[key]
        for key in sorted(delta.changed):
            if key in changed:
                values[key] = changed[key]
            if key in removed:
                paths += removed[key]
        difference: Message = {"gone": paths} if paths else {}
        if values:
            difference["set"] = {field: values}
        return difference

    def inside(self, session: int, view: View, entries: Value, present: Value) -> Message:
        """Return the entries in a viewer's view, for its join or resume.

        `entries` are those of the last tick. `present` holds the current ones if they differ, and is
        otherwise None.
        """
        assert isinstance(entries, dict) and self._interest is not None
        self._interest.set_view(session, view, fresh=True)
        if isinstance(present, dict):
            entries = present
            near = {key for key, entry in entries.items() if is_inside(self._position(entry), view)}
            self._interest.set_known(session, near)
        else:
            near = self._interest.snapshot_for(session) or set()
        return {key: entries[key] for key in sorted(near)}

    def _position(self, entry: Any) -> Point:
        x, y = self._at
        return entry[x], entry[y]
