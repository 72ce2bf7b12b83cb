"""Reconstructs the former states of an object from its rows in the `history` table. Pure.

A row stores the state *before* its change, either whole (`former`) or as a patch against the state after it.
Readers therefore start with the current object and apply `former_state` to each row, newest first.

An erasure blanks a row by setting `former` to NULL and `patch` to `BLANK`. The next older row is then whole
or blanked too, never a patch.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from connserver.cluster.messages import Image, Patch
from connserver.protocol.records import record_reader
from partition.objects.patches import apply_patch

BLANK: Final = b""
"""The `patch` of a blanked row, and the `data` of the image that stands for its unknown state."""

_read_patch = record_reader(Patch)


class StoredState(NamedTuple):
    """The columns of a history row that describe the former state. Patch rows have no kind or schema."""

    kind: str
    schema: int
    former: bytes | None
    patch: bytes | None


def former_state(oid: int, after: Image | None, row: StoredState) -> Image | None:
    """Return the object as it was before a change, or None if it did not exist.

    `after` is the state that the change produced. The result for a blanked row satisfies `is_erased`. Raises
    ValueError if the row's patch does not apply to `after`.
    """
    if row.patch is None:
        return None if row.former is None else Image(oid, row.kind, row.schema, row.former)
    if row.patch != BLANK:
        return apply_patch(after, _read_patch(row.patch))
    if not row.kind and after is not None:
        return Image(oid, after.kind, after.schema, BLANK)
    return Image(oid, row.kind, row.schema, BLANK)


def is_erased(state: Image | None) -> bool:
    """Whether a state is unknown because an erasure blanked its row."""
    return state is not None and state.data == BLANK
