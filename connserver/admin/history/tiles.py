"""Reads the history of a chunk as changes of single tiles."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final
from uuid import UUID

from msgspec import DecodeError

from connserver.admin.history.change import Change, fields_of
from connserver.cluster.admin_api.base import GameFields
from connserver.util.quantities import counted
from connserver.world.maps.chunks import read_blockers, read_ground
from partition.undo.links import Conflict
from partition.undo.reversal import Fields
from partition.undo.tiles import Tile, changed_tiles, describe_tile, is_chunk

MAX_DESCRIBED_TILES: Final = 3
ORIGINAL: Final = "original"
"""Stands for a tile of the map's file, which the history does not have."""
ANY_LAYER: Final = ""
"""The layer of a blocking entity, which competes with all layers for its tile."""


class TileHistory:
    """The change history of each tile in a chunk. `changes` yields the chunk's changes, newest first.

    Comparing IDs is not enough: a player may have replaced a griefer's wall with one of their own.
    """

    def __init__(self, changes: Iterator[Change]) -> None:
        self._unread = changes
        self._next = next(changes, None)
        self._by_tile: dict[int, dict[str, list[Change]]] = {}
        self._deletions: list[Change] = []

    def check_unchanged_since(self, row: Change, is_undone: Callable[[UUID], bool]) -> None:
        """Raise Conflict if an action that stays has changed one of this row's tiles later."""
        while (change := self._next) is not None and change.position > row.position:
            if change.after is None:
                self._deletions.append(change)
            elif not change.is_erased:
                before, after = fields_of(change.before), fields_of(change.after)
                # The server reports each door that closes, but a spawn is part of its player's action.
                built = _blocked_only_in(after, before) if change.user else []
                for layer, index in (*changed_tiles(before, after), *built):
                    self._by_tile.setdefault(index, {}).setdefault(layer, []).append(change)
            self._next = next(self._unread, None)

        def first_kept(changes: list[Change]) -> Change | None:
            while changes and is_undone(changes[-1].action):  # or toggling one tile would take quadratic time
                changes.pop()
            later = (each for each in reversed(changes) if each.position > row.position)
            return next(
                (each for each in later if each.action != row.action and not is_undone(each.action)), None
            )

        if first_kept(self._deletions):
            raise Conflict("was reset since")
        before, after = fields_of(row.before), fields_of(row.after)
        for layer, index in (*changed_tiles(before, after), *_blocked_only_in(before, after)):
            for other, changes in self._by_tile.get(index, {}).items():
                if (layer == other or ANY_LAYER in (layer, other)) and (kept := first_kept(changes)):
                    where = describe_tile(after or before or {}, (other or "the entity at", index))
                    raise Conflict(f"has a later change of {where} by {kept.user or 'the server'}")


def is_bookkeeping(row: Change) -> bool:
    """Whether a row only creates an empty chunk, or lists a blocking entity, whose removal unlists it."""
    before, after = fields_of(row.before) or {}, fields_of(row.after) or {}
    return (
        not row.is_erased
        and is_chunk(row.kind, after)
        and before.get("ground", b"") in (b"", after["ground"])
        and before.get("changes", b"") == after["changes"]
        and not _blocked_only_in(before, after)
    )


def _blockers(chunk: Fields | None) -> bytes:
    return bytes((chunk or {}).get("blockers", b""))


def _blocked_only_in(chunk: Fields | None, other: Fields | None) -> list[Tile]:
    """Return the tiles of the blocking entities that one state of a chunk has and another lacks."""
    if _blockers(chunk) == _blockers(other):
        return []
    ours, theirs = read_blockers(_blockers(chunk)), read_blockers(_blockers(other))
    return [(ANY_LAYER, index) for oid in sorted(ours.keys() - theirs.keys()) for index in ours[oid][1]]


def describe_tiles(
    before: Fields | None, after: Fields | None
) -> tuple[GameFields | None, GameFields | None, str]:
    """Return the tiles that differ between two states of a chunk, as in each state and as one line."""
    chunk = after or before or {}
    ground: dict[str, list[int]] = {}
    with suppress(zlib.error, DecodeError):  # only generated maps store their ground
        ground = read_ground(chunk["ground"]).layers
    old: GameFields = {}
    new: GameFields = {}
    for (layer, index), ids in changed_tiles(before, after).items():
        name, original = (
            describe_tile(chunk, (layer, index)),
            ground[layer][index] if layer in ground else ORIGINAL,
        )
        old[name], new[name] = (original if tile is None else tile for tile in ids)
    line = ", ".join(f"{name} {old[name]} → {new[name]}" for name in islice(old, MAX_DESCRIBED_TILES))
    if len(old) > MAX_DESCRIBED_TILES:
        line += f" and {counted(len(old) - MAX_DESCRIBED_TILES, 'more tile')}"
    return old, new, line or ("blocking entities" if _blockers(before) != _blockers(after) else "no tiles")
