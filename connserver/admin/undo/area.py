"""Plans to restore an area of a world to an earlier time, whoever has changed it since.

Unlike the undo of actions, this changes only what lies in the area, so it can duplicate and destroy items.
The result is an ordinary `Plan`, which is shown, executed and undone like any other.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import takewhile
from typing import TypeAlias
from uuid import UUID

from connserver.admin.client import Admin
from connserver.admin.history.change import Change, Fields, fields_of, title
from connserver.admin.history.reading import HistoryReader, open_history
from connserver.admin.history.tiles import blocked_only_in, spot_of
from connserver.admin.times import format_time
from connserver.admin.undo.area_entities import AreaEntities, protection
from connserver.admin.undo.execution import check_size
from connserver.admin.undo.offspring import remove_offspring
from connserver.admin.undo.payments import Payments, payments_among, staff_among
from connserver.admin.undo.plan import Cause, KeptAction, ObjectUndo, Options, Plan
from connserver.admin.undo.selection import Selection
from connserver.cluster.admin_api.worlds import AreaLayout, DescribeArea
from connserver.cluster.messages import Image
from connserver.errors import ClusterError
from connserver.util.quantities import counted
from connserver.world.maps.chunks import CHUNK_AREA, CHUNK_TILES, pack_changes, read_changes
from connserver.world.places import split_place
from connserver.world.stored_tiles import TILE_FIELDS, Tile, changed_tiles, describe_tile, is_chunk
from partition.interface.history import is_erased
from partition.interface.undo import MergeRules
from partition.interface.worlds import instance_id

Square: TypeAlias = tuple[int, int, int]
"""A column, a row and a floor."""


def plan_area(admin: Admin, area: DescribeArea, since: datetime, options: Options) -> Plan:
    """Plan to restore the tiles and entities of an area as they were at `since`."""
    with open_history(admin, consistent=True) as history:
        selection = Selection(admin, history, options)  # which refuses while another undo runs
        layout = admin.call(area)
        history.require_since(history.groups, since)
        plan = _Restore(history, layout, since, options).plan(admin)
    plan.known_undos = selection.undos
    check_size(plan)
    return plan


@dataclass(frozen=True, slots=True)
class _Chunk:
    """A chunk with its `changes` since the time, newest first. `then` and `now` are None if it is absent."""

    image: Image
    changes: list[Change]
    then: Fields | None
    now: Fields | None

    def square_of(self, spot: int) -> Square:
        """Return where a tile, or a `spot_of` one, is on the map."""
        fields = fields_of(self.image) or {}
        floor, index = divmod(spot, CHUNK_AREA)
        row, column = divmod(index, CHUNK_TILES)
        return fields["x"] * CHUNK_TILES + column, fields["y"] * CHUNK_TILES + row, floor


class _Restore:
    def __init__(self, history: HistoryReader, layout: AreaLayout, since: datetime, options: Options) -> None:
        self._history = history
        self._layout = layout
        self._since = since
        self._options = options
        self._has_floors = history.declarations.has_floors(layout.chunk_kind, layout.place)
        self._changed = [oid for each in layout.partitions for oid in history.changed_in(each, since)]
        self._chunks = list(self._read_chunks())

    def plan(self, admin: Admin) -> Plan:
        history = self._history
        layout = self._layout
        entities = AreaEntities(history, layout, self._since, self._changed)
        self._refuse_after_reset(entities.existed or any(chunk.then for chunk in self._chunks))
        actions = {row.action for chunk in self._chunks for row in chunk.changes} | entities.actions
        payments = Payments(payments_among(history, actions), staff=staff_among(actions))
        plan = Plan(history.declarations.masking, payments, area=self._name())
        entities.choose(admin, plan, self._options)
        occupied = self._occupied(entities.removed)
        for chunk in self._chunks:
            self._keep_obstructed(plan, entities, chunk, occupied)
        entities.add_to(plan)
        for chunk in self._chunks:
            self._add_chunk(plan, chunk, occupied)
        self._attribute(plan)
        _, instance = split_place(layout.place)
        if instance and self._stored_instance() is None:
            plan.notes.append(f"The map {layout.map} has no instance {instance} at present; check the name.")
        if plan.objects:
            plan.notes.append(
                "Avatars and everything outside the area stay as they are: players keep what they have "
                "gathered here since, and get no refund for what they have built."
            )
        if kinds := sorted(entities.spreading_kinds):
            kept = entities.staying(kinds)
            plan.notes.append(f"Any {' or '.join(kinds)} that appears in the area meanwhile is removed too.")
            plan.follow_up = lambda admin: self._stop_spreading(admin, kinds, kept)
        plan.recheck = lambda _, later: self._late_tiles(later)
        return plan

    def _keep_obstructed(
        self, plan: Plan, entities: AreaEntities, chunk: _Chunk, occupied: dict[Square, Image]
    ) -> None:
        """Do not bring back a blocking entity whose place is taken by something that stays."""
        built = self._built_outside(chunk)
        for entity, spot in blocked_only_in(chunk.then, chunk.now):
            occupant = occupied.get(chunk.square_of(spot))
            if occupant is not None:
                entities.keep(plan, entity, f"would return where {title(occupant)} stands")
            elif spot in built:
                entities.keep(
                    plan, entity, f"would return on {built[spot]}, which has changed outside the area"
                )

    def _attribute(self, plan: Plan) -> None:
        """Name the players behind the plan's changes, and group the undone changes by action."""
        lineage = self._history.lineage
        changes = lineage.attributed(row for rows in plan.undone for row in rows)
        by_action: dict[UUID, list[Change]] = {}
        for change in sorted(changes, key=lambda change: (change.action, change.at)):
            by_action.setdefault(change.action, []).append(change)
        plan.undone = [*reversed(by_action.values())]
        newest = lineage.attributed(kept.changes[0] for kept in plan.stays)
        plan.stays = [replace(kept, changes=[row]) for kept, row in zip(plan.stays, newest, strict=True)]

    def _stop_spreading(self, admin: Admin, kinds: list[str], kept: set[int]) -> list[str]:
        has_stopped = remove_offspring(admin, self._layout, kinds, kept)
        if has_stopped:
            return []
        return [f"More of {', '.join(kinds)} keep appearing; change the plugin to stop them."]

    def _name(self) -> str:
        layout = self._layout
        instance = split_place(self._layout.place)[1]
        place = f"{layout.world} {layout.map}" + (f", instance {instance}" if instance else "")
        corners = "({}, {}) to ({}, {})".format(*layout.corners)
        return f"{place}, {corners}, as of {format_time(self._since)} UTC"

    def _stored_instance(self) -> Fields | None:
        return fields_of(self._history.image(instance_id(f"{self._layout.world}:{self._layout.place}")))

    def _refuse_after_reset(self, had_contents: bool) -> None:
        """An erasure resets its user's instances, and cannot be told from other resets afterwards."""
        layout = self._layout
        if not had_contents or not split_place(layout.place)[1]:
            return
        stored = self._stored_instance()
        if not stored or stored["created_at"] - layout.world_offset > self._since.timestamp():
            raise ClusterError(
                f"the instance {split_place(layout.place)[1]} has been reset since then, which is final; "
                "choose a time after the reset"
            )

    # --- tiles ---

    def _read_chunks(self) -> Iterator[_Chunk]:
        """Read the changed chunks in and next to the area, where an entity of the area can reach."""
        history = self._history
        layout = self._layout
        left, top, right, bottom = (each * layout.resolution // CHUNK_TILES for each in layout.corners)
        for oid in self._changed:
            image = history.last_state(oid)
            fields = fields_of(image) or {}
            if image is None or image.kind != layout.chunk_kind or not is_chunk(image.kind, fields):
                continue
            is_near = left - 1 <= fields["x"] <= right + 1 and top - 1 <= fields["y"] <= bottom + 1
            if is_near and fields["place"] == layout.place:
                changes = list(takewhile(lambda change: change.at > self._since, history.changes(oid)))
                if changes:
                    yield _Chunk(image, changes, fields_of(changes[-1].before), fields_of(history.image(oid)))

    def _inside(self, chunk: _Chunk, before: Fields | None, after: Fields | None) -> list[Tile]:
        """Return the tiles of the area that differ between two states of a chunk."""
        resolution = self._layout.resolution
        squares = ((tile, chunk.square_of(tile[1])) for tile in changed_tiles(before, after))
        return [
            tile for tile, (x, y, _) in squares if self._layout.contains(x // resolution, y // resolution)
        ]

    def _built_outside(self, chunk: _Chunk) -> dict[int, str]:
        """Describe the changed tiles of a chunk that are not restored, by `spot_of`."""
        outside = changed_tiles(chunk.then, chunk.now).keys() - self._inside(chunk, chunk.then, chunk.now)
        fields = fields_of(chunk.image) or {}
        return {spot_of(tile, self._has_floors): describe_tile(fields, tile) for tile in outside}

    def _occupied(self, removed: set[int]) -> dict[Square, Image]:
        """Map tiles to the blocking entities that have come since the time, and that stay."""
        occupied = {}
        for chunk in self._chunks:
            for entity, spot in blocked_only_in(chunk.now, chunk.then):
                if entity in removed:
                    continue
                image = self._history.image(entity)
                if image is not None and self._history.state(entity, self._since) is None:
                    occupied[chunk.square_of(spot)] = image
        return occupied

    def _add_chunk(self, plan: Plan, chunk: _Chunk, occupied: dict[Square, Image]) -> None:
        if is_erased(chunk.changes[-1].before):
            plan.stays.append(KeptAction(chunk.changes, "erased", f"{title(chunk.image)} has erased data"))
            return
        tiles = set(self._inside(chunk, chunk.then, chunk.now))
        if not tiles:
            return
        rows = []
        for row in chunk.changes:
            touched = tiles.intersection(changed_tiles(fields_of(row.before), fields_of(row.after)))
            if touched:
                rows.append((row, touched))
        fields = fields_of(chunk.image) or {}

        def keep(row: Change, kept: set[Tile], cause: Cause, reason: str) -> None:
            """Take tiles out of the restore, and list each only for its first reason."""
            kept = kept & tiles
            if kept:
                more = f" (like {counted(len(kept) - 1, 'more tile')})" if len(kept) > 1 else ""
                plan.stays.append(
                    KeptAction([row], cause, f"{describe_tile(fields, min(kept))} {reason}{more}")
                )
                tiles.difference_update(kept)

        for row, touched in rows:
            if why := protection(self._history, [row], plan, self._options):
                keep(row, touched, *why)
            for tile in touched:
                if (entity := occupied.get(chunk.square_of(spot_of(tile, self._has_floors)))) is not None:
                    keep(row, {tile}, "conflict", f"lies under {title(entity)}, which stays")
        if not tiles:
            return
        changes = read_changes((chunk.now or {}).get("changes", b""))
        differences = changed_tiles(chunk.then, chunk.now)
        for layer, index in tiles:
            changes.setdefault(layer, [None] * CHUNK_AREA)[index] = differences[layer, index][0]
        base = chunk.now or {name: fields[name] for name in TILE_FIELDS}
        target = {**base, "changes": pack_changes(changes)}
        plan.objects.append(ObjectUndo(chunk.image, chunk.now, target, MergeRules(), ()))
        plan.undone += [[row] for row, touched in rows if touched & tiles]

    def _late_tiles(self, later: HistoryReader) -> list[str]:
        """Report the tiles that were still as at the time when the plan was made, but are no longer."""
        known = {chunk.image.oid: self._inside(chunk, chunk.then, chunk.now) for chunk in self._chunks}
        count = sum(
            len({*self._inside(chunk, chunk.then, chunk.now)}.difference(known.get(chunk.image.oid, ())))
            for chunk in _Restore(later, self._layout, self._since, self._options)._chunks
        )
        if not count:
            return []
        return [f"{counted(count, 'more tile')} changed after the plan was made; run the command again."]
