"""Joins the histories of an entity's bodies, so that it looks like one object with the entity's ID.

A *stay* lasts from a spawn or an arrival to the next departure or removal. Stays are ordered by their epochs,
because groups share neither a log nor an exact clock. Handovers are not reported as changes.

A handover also gives timers new IDs, so here the ID of a timer is derived from its entity and its name.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from itertools import chain, count
from typing import Any

from msgpack import packb

from connserver.admin.history.change import Change, fields_of, timer_of
from connserver.admin.history.stored import StoredHistory
from connserver.cluster.messages import Image
from connserver.protocol.ids import FIRST_NAMED_LOCAL, ObjectId, local_of, parse_oid
from connserver.protocol.records import replace as replace_image
from partition.interface.objects import TIMER
from partition.interface.worlds import HANDOVER, record_id


@dataclass(slots=True)
class _Stay:
    """`rank` is 0 for the newest stay, and falls from there. `rows` are those read so far, newest first."""

    body: int
    rank: int
    rows: list[Change] = field(default_factory=list)


class EntityHistory:
    """The history of one entity, which is read only as far back as it is needed."""

    def __init__(self, reader: StoredHistory, oid: ObjectId) -> None:
        self.oid = oid
        self._reader = reader
        self._body = reader.body_of(oid)
        self._stored = reader.stored_image(self._body)
        """The state of the current body; None if the entity was removed or is being handed over."""
        self.bodies = {oid, self._body}
        """The known bodies. Searching for the others is slow, and most entities never move."""
        self._has_all_bodies = False
        self._unread: dict[int, Iterator[Change]] = {}
        """By body, the rows that `_peek` has not fetched yet, newest first."""
        self._next_rows: dict[int, Change | None] = {}
        """By body, the row that `_peek` has fetched but no stay has taken; None if no row is left."""
        self._stays: list[_Stay] = []
        """The stays read so far, newest first, so that a stay's index is minus its rank."""
        self._changes: list[Change] = []
        self._walk = self._read_stays()
        """Shared by all methods. Each step reads one older row into `_stays` and `_changes`."""
        self._stored_timers: set[int] = set()
        """The IDs under which the entity's timers are known to have been stored."""
        self._timer_rows = cache(lambda stored: list(reader.stored_changes(stored)))
        self._moved_timers: dict[tuple[int, ...], list[Change]] = {}
        """Caches `StoredHistory.timers_moved`, by the key of a body's row."""

    def image(self) -> Image | None:
        """Return the newest state, even during a handover, or None if the entity was removed."""
        departure = self._last_departure()
        return self._renamed(departure.before if departure else self._stored)

    def changes(self) -> Iterator[Change]:
        """Yield the changes, newest first."""
        for index in count():
            while index == len(self._changes):
                if next(self._walk, None) is None:
                    return
            yield self._changes[index]

    def _last_departure(self) -> Change | None:
        """Return the row in which the entity left a body, if it has not arrived in the next one yet."""
        if self._stored is not None:
            return None
        if not self._stays:
            first_stay = next(self._walk, None)
            if first_stay is None:
                return None
        row = self._stays[0].rows[0]
        return row if row.called == HANDOVER else None

    def _renamed(self, image: Image | None) -> Image | None:
        return image and replace_image(image, oid=self.oid)

    # --- stays ---

    def _read_stays(self) -> Iterator[_Stay]:
        """Read one row at each step."""
        body = self._body if self._stored is not None else self._body_before(None)
        while body is not None:
            stay = _Stay(body, -len(self._stays))
            self._stays.append(stay)
            while (row := self._peek(body)) is not None:
                del self._next_rows[body]
                stay.rows.append(row)
                if row.called != HANDOVER:
                    states = self._renamed(row.before), self._renamed(row.after)
                    self._changes.append(_relocated(row, self.oid, stay, *states))
                yield stay
                if row.before is None:
                    break  # the spawn or arrival with which this stay began
            body = self._body_before(row)

    def _peek(self, body: int) -> Change | None:
        if body not in self._next_rows:
            rows = self._unread.setdefault(body, self._reader.stored_changes(body))
            self._next_rows[body] = next(rows, None)
        return self._next_rows[body]

    def _body_before(self, arrival: Change | None) -> int | None:
        """Return the body of the stay before this row, or else of the newest unread stay."""
        epoch = _epoch(arrival) if arrival else 0
        if arrival and not epoch:
            fields = _fields(arrival)
            if fields and not is_avatar_state(fields):
                return None  # that was its first stay, so the slow search for other bodies would find none

        def fits(row: Change) -> bool:
            """Whether the row can be the end of the wanted stay."""
            if epoch:
                return _epoch(row) == epoch - 1
            return row.called != HANDOVER

        rows = [row for body in sorted(self.bodies) if (row := self._peek(body))]
        # Only an avatar can start again at epoch 0, when its player joins after it was removed.
        is_avatar = any(is_avatar_state(_fields(row)) for row in rows)
        if is_avatar:
            newest = max(rows, key=lambda row: (bool(epoch) and fits(row), row.at, _epoch(row)), default=None)
        else:
            newest = max(rows, key=lambda row: (_epoch(row), row.at), default=None)
        is_certain = not is_avatar and newest is not None and fits(newest)
        if not is_certain and not self._has_all_bodies:
            self.bodies.update(self._reader.bodies_of(self.oid))
            self._has_all_bodies = True
            return self._body_before(arrival)
        return None if newest is None else newest.oid

    def _stay_at(self, body: int, position: tuple[int, ...]) -> _Stay:
        """Return the stay that includes a position in the log of a body's group."""
        stays = [stay for stay in self._stays if stay.body == body]
        for stay in chain(stays, self._walk):
            if stay.body == body and stay.rows and stay.rows[-1].position <= position:
                return stay
        # The arrival is older than the history.
        return next((stay for stay in reversed(self._stays) if stay.body == body), _Stay(body, 0))

    # --- timers ---

    def timers(self) -> list[Image]:
        """Return the pending timers."""
        if departure := self._last_departure():
            images = [row.before for row in self._timers_ended_by(departure)]
        else:
            images = [*self._reader.stored_timers(self._body)]
        self._stored_timers.update(image.oid for image in images if image)
        return [timer for image in images if (timer := self.timer_image(image))]

    def timer_change(self, row: Change) -> Change:
        """Return a stored change of one of the entity's timers under the timer's lasting ID."""
        timer = timer_of(row)
        self._stored_timers.add(row.oid)
        stay = self._stay_at(timer["target"], row.position)
        return _relocated(row, self._timer_id(timer), stay, *map(self.timer_image, (row.before, row.after)))

    def timer_changes(self, oid: int) -> list[Change]:
        """Return the changes of a timer during the stays that have been read, newest first."""
        for end in [row for stay in self._stays for row in stay.rows[:1] + stay.rows[-1:]]:
            if end.after is None or end.called == HANDOVER:
                self._stored_timers.update(row.oid for row in self._timers_moved(end))
        rows = [row for stored in self._stored_timers for row in self._timer_rows(stored)]
        changes = (self.timer_change(row) for row in rows if row.called != HANDOVER and timer_of(row))
        return sorted((each for each in changes if each.oid == oid), key=lambda each: each.position)[::-1]

    def timers_removed_with(self, removal: Change) -> list[Change]:
        """Return the cancellations of a removed entity's timers, as parts of the action that removed it."""
        rank = removal.position[0]  # see `_relocated`
        last_row = self._stays[-rank].rows[0]
        rows = map(self.timer_change, self._timers_ended_by(last_row))
        return [replace(removal, oid=row.oid, position=row.position, before=row.before) for row in rows]

    def timer_beyond(self, moved: Change, direction: int) -> int | None:
        """Return the stored ID that a timer had in the stay after (1) or before (-1) its handover."""
        timer = timer_of(moved)
        index = -self._stay_at(timer["target"], moved.position).rank - direction
        while len(self._stays) <= index:
            if next(self._walk, None) is None:
                break
        if not 0 <= index < len(self._stays) or not self._stays[index].rows:
            return None
        stay = self._stays[index]
        arrival, departure = stay.rows[-1], stay.rows[0]
        end = arrival if direction > 0 else departure
        if end.called != HANDOVER:
            return None
        rows = self._timers_ended_by(end)
        return next((row.oid for row in rows if timer_of(row)["name"] == timer["name"]), None)

    def _timers_ended_by(self, end: Change) -> list[Change]:
        """Return the deletions of the timers that were pending at the end of a stay."""
        stay = self._stay_at(end.oid, end.position)
        rows = self._timers_moved(end)
        return [row for row in rows if self._stay_at(end.oid, row.position) is stay]

    def _timers_moved(self, row: Change) -> list[Change]:
        if row.key not in self._moved_timers:
            self._moved_timers[row.key] = self._reader.timers_moved(row)
        return self._moved_timers[row.key]

    def _timer_id(self, timer: dict[str, Any]) -> ObjectId:
        return ObjectId(record_id(TIMER, f"{self.oid}:{timer['name']}", self.oid))

    def timer_image(self, image: Image | None) -> Image | None:
        """Return a stored state of one of the entity's timers under the timer's lasting ID."""
        timer = fields_of(image)
        if image is None or not timer:
            return None
        return replace_image(image, oid=self._timer_id(timer), data=packb({**timer, "target": self.oid}))


def is_entity_state(fields: Mapping[str, Any] | None) -> bool:
    """Whether these are the stored fields of an entity."""
    return fields is not None and fields.keys() >= {"entity_id", "spawn_point", "spawn_x", "spawn_y"}


def is_avatar_state(fields: Mapping[str, Any] | None) -> bool:
    """Whether these are the stored fields of an avatar, whose ID is derived from its user."""
    if fields is None or not is_entity_state(fields):
        return False
    return "user" in fields and local_of(parse_oid(fields["entity_id"])) >= FIRST_NAMED_LOCAL


def _fields(row: Change) -> dict[str, Any]:
    return fields_of(row.after or row.before) or {}


def _epoch(row: Change) -> int:
    return int(_fields(row).get("epoch", 0))


def _relocated(row: Change, oid: int, stay: _Stay, before: Image | None, after: Image | None) -> Change:
    """Return a row under a lasting ID. The stay's rank leads its position, which orders it across groups."""
    position = (stay.rank, *row.position)
    return replace(row, oid=oid, stored_as=row.oid, position=position, before=before, after=after)
