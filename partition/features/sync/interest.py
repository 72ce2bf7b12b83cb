"""Interest management: tracks which positioned entries each viewer has, given its circular view.

Both volatile values and the entries of fast fields use this. A tick examines only the viewers that have moved
or are near a change. For a viewer that has moved it checks all entries in view, and for the others only the
changed entries.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from dataclasses import dataclass

from msgspec import Struct

from partition.features.sync.grid import Grid, Point, View, cell_size

MAX_SCANNED_CHANGES = 24
"""Up to this many changed entries, comparing a view with each is faster than building a grid of them."""

MAX_SCANNED_PAIRS = 600
"""Up to this many pairs of a view and a changed position, comparing all is faster than using a grid."""


@dataclass(slots=True)
class _ViewerState[K: Hashable]:
    """What one viewer has.

    `view` is None if the view was removed since the last tick. `had` holds the entries that the client has,
    or None for all of them. `moved` means that the view has changed since the last tick.
    """

    view: View | None
    had: set[K] | None
    moved: bool = True


class ViewDelta[K: Hashable](Struct, gc=False):
    """What one tick changes for a viewer: the entries that `entered` its view, `left` it, or `changed` within
    it.

    If `had_all` is set, the client previously had every entry, including those in `entered`, and `left` holds
    all the others.
    """

    entered: set[K]
    left: set[K]
    changed: set[K]
    had_all: bool = False


class InterestTracker[K: Hashable]:
    """Positioned entries, and the viewers that see them."""

    def __init__(self) -> None:
        self.grid: Grid[K] = Grid()
        """All entries with their positions."""
        self._touched: set[K] = set()
        """Entries that were placed, moved, changed or removed since the last tick."""
        self._changed_positions: list[Point] = []
        """The touched entries' positions at the last tick and, during a tick, also their current ones."""
        self._recent: list[tuple[K, Point]] = []
        """During a tick, the touched entries that have a position."""
        self._recent_grid: Grid[K] | None = None
        """A spatial index of those entries, built only when there are many."""
        self._viewers: dict[int, _ViewerState[K]] = {}
        self._due: set[int] = set()
        """Viewers whose view has changed or whose client was sent its entries, since the last tick."""
        self._centers: dict[float, Grid[int]] = {}
        """The centres of the views, by the cell size that is best for their radius."""
        self._outdated_centers: set[int] = set()
        """Viewers that have moved since `_centers` was last needed. Small rooms never need it."""
        self._has_new_radius = False

    @property
    def has_views(self) -> bool:
        """Whether a viewer has a view."""
        return bool(self._centers)

    def __contains__(self, session: object) -> bool:
        """Whether this viewer has a view."""
        viewer = self._viewers.get(session)  # type: ignore[call-overload]
        return viewer is not None and viewer.view is not None

    def sessions(self) -> Iterable[int]:
        """The viewers that may have only some of the entries."""
        return list(self._viewers)

    # --- entries ---

    def put(self, key: K, point: Point) -> None:
        """Record that an entry is new, has moved, or has changed in place."""
        former = self.grid.put(key, point)
        if key not in self._touched:
            self._touched.add(key)
            if former is not None:
                self._changed_positions.append(former)

    def drop(self, key: K) -> None:
        """Record that an entry was removed, or no longer has a position."""
        former = self.grid.position_of(key)
        if former is not None:
            self._touched.add(key)
            self._changed_positions.append(former)
            self.grid.drop(key)

    # --- views ---

    def set_view(self, session: int, view: View | None, *, fresh: bool = False) -> None:
        """Change a view. None means that the viewer sees everything, and `fresh` that its client has nothing
        yet.
        """
        viewer = self._viewers.get(session)
        if viewer is None and view is None:
            return
        former = viewer.view if viewer is not None else None
        has_same_radius = view and former and view[2] == former[2]
        if viewer is not None and has_same_radius and not fresh:  # fast path: at most its center moves
            if view != former:
                viewer.view = view
                viewer.moved = True
                self._due.add(session)
                self._outdated_centers.add(session)
            return
        self._move_center(session, former, view)
        had = viewer.had if viewer is not None else None
        if view is None and (fresh or had is None):  # the next tick has no missing entries to send it
            self._remove(session)
            return
        if fresh:
            had = set()
        self._viewers[session] = _ViewerState(view, had)
        self._due.add(session)

    def _move_center(self, session: int, former: View | None, view: View | None) -> None:
        self._outdated_centers.discard(session)
        self._has_new_radius = True
        size = cell_size(view[2]) if view is not None else 0.0
        if former is not None and (before := cell_size(former[2])) != size:
            self._centers[before].drop(session)
            if not len(self._centers[before]):
                del self._centers[before]
        if view is not None:
            if size not in self._centers:
                self._centers[size] = Grid(size)
            self._centers[size].put(session, view[:2])

    def _remove(self, session: int) -> None:
        self._viewers.pop(session, None)
        self._due.discard(session)

    def _update_centers(self) -> None:
        while self._outdated_centers:
            session = self._outdated_centers.pop()
            view = self._viewers[session].view
            assert view is not None
            self._centers[cell_size(view[2])].put(session, view[:2])

    def set_known(self, session: int, entries: set[K]) -> None:
        """Record that the client of a viewer with a view has exactly these entries."""
        self._viewers[session].had = entries
        self._due.add(session)

    def forget(self, session: int) -> None:
        """Forget a viewer that has left."""
        self.set_view(session, None)
        self._remove(session)

    def snapshot_for(self, session: int) -> set[K] | None:
        """Return the entries that a viewer sees, or None for all, and record that its client now has them."""
        viewer = self._viewers.get(session)
        if viewer is None or viewer.view is None:
            self._remove(session)
            return None
        inside = self.grid.within(viewer.view)
        self.set_known(session, inside)
        return set(inside)

    def visible_keys(self, session: int) -> set[K]:
        """The entries that the client of a viewer with a view has after this tick."""
        return self._viewers[session].had or set()

    # --- ticks ---

    @property
    def is_idle(self) -> bool:
        """Whether no entry and no view has changed since the last tick."""
        return not (self._touched or self._due)

    def begin(self) -> None:
        """Prepare the indexes for a tick."""
        if self._has_new_radius and self._centers:
            self._has_new_radius = False
            size, centers = max(self._centers.items(), key=lambda item: len(item[1]))
            if len(centers) > 2 * len(self._centers.get(self.grid.size, ())):
                self.grid.resize(size)  # re-indexing is costly, so it takes a clear majority
        self._recent = []
        self._recent_grid = None
        position_of = self.grid.position_of
        if not self._viewers:
            return
        for key in self._touched:
            if (point := position_of(key)) is not None:
                self._recent.append((key, point))
                self._changed_positions.append(point)
        if len(self._recent) > MAX_SCANNED_CHANGES:
            self._recent_grid = Grid(self.grid.size)
            for key, point in self._recent:
                self._recent_grid.put(key, point)

    def due(self) -> Iterable[int]:
        """The viewers for which this tick may change something."""
        positions = self._changed_positions
        resting = len(self._viewers) - len(self._due)
        if len(positions) * resting <= MAX_SCANNED_PAIRS:
            return self._scan() if positions else sorted(self._due)
        if len(positions) * len(self._centers) >= resting:
            return self.sessions()  # cheaper than finding the affected viewers
        self._update_centers()
        near = (
            centers.within((*position, size))
            for size, centers in self._centers.items()
            for position in positions
        )
        return sorted(self._due.union(*near))

    def _scan(self) -> list[int]:
        due = self._due
        positions = self._changed_positions
        sessions = []
        for session, viewer in self._viewers.items():
            if session in due or viewer.view is None:
                sessions.append(session)
                continue
            x, y, radius = viewer.view
            square = radius * radius
            for px, py in positions:
                if (px - x) * (px - x) + (py - y) * (py - y) <= square:
                    sessions.append(session)
                    break
        return sessions

    def take_delta(self, session: int) -> ViewDelta[K]:
        """Compute this tick's delta for a viewer, and record it as sent."""
        viewer = self._viewers[session]
        touched = self._touched
        had = viewer.had
        if viewer.view is None:
            assert had is not None
            inside = set(self.grid.keys())
            return ViewDelta(inside - had, had - inside, touched & inside & had)
        if viewer.moved or had is None:
            viewer.moved = False
            inside = viewer.had = self.grid.within(viewer.view)
            if had is None:
                return ViewDelta(inside, {*self.grid.keys(), *touched} - inside, set(), had_all=True)
            return ViewDelta(inside - had, had - inside, touched & inside & had)
        if not touched:
            return ViewDelta(set(), set(), set())
        if self._recent_grid is not None:
            near = self._recent_grid.within(viewer.view)
        else:
            x, y, radius = viewer.view
            square = radius * radius
            near = {
                key for key, (px, py) in self._recent if (px - x) * (px - x) + (py - y) * (py - y) <= square
            }
        left = (had & touched) - near
        entered = near - had
        changed = near & had
        had -= left
        had |= entered
        return ViewDelta(entered, left, changed)

    def end(self) -> None:
        """Finish the tick, and stop tracking the viewers that see everything again."""
        self._touched = set()
        self._changed_positions = []
        due, self._due = self._due, set()
        for session in due:
            if self._viewers[session].view is None:
                del self._viewers[session]

    def check_invariants(self) -> None:
        """Viewers have only entries that exist or whose removal is pending."""
        self.grid.check_invariants()
        self._update_centers()
        views = {session: viewer.view for session, viewer in self._viewers.items() if viewer.view is not None}
        centers = {key: grid.position_of(key) for grid in self._centers.values() for key in grid.keys()}  # noqa: SIM118
        assert centers == {session: view[:2] for session, view in views.items()}
        assert all(map(len, self._centers.values())) and self._due <= self._viewers.keys()
        for session, viewer in self._viewers.items():
            assert viewer.had is None or viewer.had <= self.grid.keys() | self._touched
            if session not in self._due and not self._touched:
                assert viewer.view is not None and viewer.had == self.grid.within(viewer.view)
