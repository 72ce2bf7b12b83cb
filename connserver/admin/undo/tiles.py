"""Decides which tiles of a chunk's change can be reversed, given what was built there since."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from uuid import UUID

from msgpack import packb

from connserver.admin.history.change import Change, Fields, fields_of
from connserver.admin.history.tiles import REPORTED, blocked_only_in, packed_blockers, spot_of
from connserver.admin.undo.past import Past
from connserver.protocol.records import replace as replace_image
from connserver.world.maps.chunks import CHUNK_AREA, pack_changes, read_changes
from connserver.world.stored_tiles import Tile, changed_tiles, describe_tile, is_chunk
from partition.interface.undo import Conflict


class TilesChanged(Conflict):
    """Some `tiles` of a change cannot be reversed. The others could be."""

    def __init__(self, reason: str, tiles: Collection[Tile]) -> None:
        super().__init__(reason)
        self.tiles = tiles


class TileHistory:
    """The change history of each tile in a chunk.

    Comparing IDs is not enough: a player may have replaced a griefer's wall with one of their own.
    """

    def __init__(
        self,
        past: Past,
        oid: int,
        has_floors: bool,
        is_undone: Callable[[UUID], bool],
        exists: Callable[[int], bool],
    ) -> None:
        self._past = past
        self._has_floors = has_floors
        self._is_undone = is_undone
        self._exists = exists
        self._unread = past.changes(oid)
        self._next = next(self._unread, None)
        self._by_tile: dict[int, dict[str, list[Change]]] = {}
        """By a tile's index and layer, the changes that have been read, newest first."""
        self._built: dict[int, list[tuple[Change, int]]] = {}
        """By `spot_of`, the spawns of blocking entities, each with its entity."""
        self._deletions: list[Change] = []

    def check_unchanged_since(self, row: Change, present: Fields | None) -> None:
        """Raise Conflict if an action that stays has built on one of this row's tiles later."""
        self._read_back_to(row)
        if self._first_kept(self._deletions, row):
            raise Conflict("was reset since")
        before, after = fields_of(row.before), fields_of(row.after)
        chunk = after or before or {}
        different = changed_tiles(after, present)
        self.check_room(row, present)
        reasons = {}
        for tile, (_, new_id) in changed_tiles(before, after).items():
            layer, _ = tile
            # A griefer removed a wall, and somebody built and removed a fence there. The wall can return.
            is_still_bare = not new_id and tile not in different
            layers = [] if is_still_bare else [layer]
            if reason := self._obstacle(row, spot_of(tile, self._has_floors), layers):
                reasons[tile] = reason
            elif tile in different and present is not None and after is not None:
                reasons[tile] = f"has a different tile at {describe_tile(chunk, tile)} now"
        if reasons:
            raise TilesChanged(next(iter(reasons.values())), reasons)

    def check_room(self, row: Change, present: Fields | None, entity: int = 0) -> None:
        """Raise Conflict if something is built where the row has freed the tiles of `entity`, or of any."""
        self._read_back_to(row)
        before, after = fields_of(row.before), fields_of(row.after)
        freed = [spot for oid, spot in blocked_only_in(before, after) if entity in (0, oid)]
        if not freed:
            return
        different = changed_tiles(after, present)
        for spot in freed:
            layers = [tile[0] for tile in different if spot_of(tile, self._has_floors) == spot]
            if reason := self._obstacle(row, spot, layers):
                raise Conflict(reason)

    def _obstacle(self, row: Change, spot: int, layers: Iterable[str]) -> str:
        """Describe a later change of a tile in one of these layers, or a later entity on it. Otherwise ""."""
        chunk = fields_of(row.after or row.before) or {}
        index = spot % CHUNK_AREA
        for layer in layers:
            if kept := self._first_kept(self._by_tile.get(index, {}).get(layer, []), row):
                return self._describe(describe_tile(chunk, (layer, index)), kept)
        for spawn, entity in reversed(self._built.get(spot, ())):
            is_later_action = spawn.position > row.position and spawn.action != row.action
            if is_later_action and self._exists(entity):
                return self._describe(describe_tile(chunk, ("the entity at", index)), spawn)
        return ""

    def _read_back_to(self, row: Change) -> None:
        while self._next is not None and self._next.position > row.position:
            self._index(self._next)
            self._next = next(self._unread, None)

    def _index(self, change: Change) -> None:
        if change.after is None:
            self._deletions.append(change)
            return
        if change.is_erased:
            return
        before, after = fields_of(change.before), fields_of(change.after)
        for layer, index in changed_tiles(before, after):
            self._by_tile.setdefault(index, {}).setdefault(layer, []).append(change)
        if change.called == REPORTED:
            return  # the server reports each door that closes, but a spawn is part of its handler's action
        for entity, spot in blocked_only_in(after, before):
            self._built.setdefault(spot, []).append((change, entity))

    def _first_kept(self, changes: list[Change], row: Change) -> Change | None:
        """Return the oldest change after `row` by another action that stays. `changes` are newest first."""
        while changes and self._is_undone(changes[-1].action):  # or toggling a tile would take quadratic time
            changes.pop()
        for change in reversed(changes):
            is_later_action = change.position > row.position and change.action != row.action
            if is_later_action and not self._is_undone(change.action):
                return change
        return None

    def _describe(self, where: str, later: Change) -> str:
        return f"has a later change of {where} by {self._past.author_of(later) or 'the server'}"


def split_tiles(row: Change, tiles: Collection[Tile]) -> tuple[Change, Change]:
    """Split the change of a chunk into that of these tiles, and the rest, which follows it."""
    assert row.after is not None
    before, after = fields_of(row.before), fields_of(row.after) or {}
    changes = read_changes(after["changes"])
    for (layer, index), (old, _) in changed_tiles(before, after).items():
        if (layer, index) not in tiles:
            changes.setdefault(layer, [None] * CHUNK_AREA)[index] = old
    fields = {**after, "changes": pack_changes(changes), "blockers": packed_blockers(before)}
    middle = replace_image(row.after, data=packb(fields))
    return replace(row, after=middle), replace(row, before=middle)


def is_bookkeeping(row: Change) -> bool:
    """Whether a row only creates an empty chunk, or lists a blocking entity, whose removal unlists it."""
    before, after = fields_of(row.before) or {}, fields_of(row.after) or {}
    if row.is_erased or not is_chunk(row.kind, after):
        return False
    keeps_ground = before.get("ground", b"") in (b"", after["ground"])
    keeps_tiles = before.get("changes", b"") == after["changes"]
    return keeps_ground and keeps_tiles and not blocked_only_in(before, after)
