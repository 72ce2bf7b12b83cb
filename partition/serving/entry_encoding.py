"""Encodes the entries of a group's log. A large object is written as a patch against its previous image.

Invariant: an entry can be decoded given the state after the preceding entry. The first image of an object
under a grant is always written in full.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import Cause, Entry, Image, PatchedEntry, RecordedEntry
from connserver.errors import WireError
from connserver.protocol.records import replace
from partition.objects.patches import apply_patch, make_patch
from partition.objects.stored_form import values_in

PATCHED_BYTES = 4_096
"""Smaller images are always written in full, because that is faster than computing a patch."""
UNKNOWN_KIND = ""


PreviousImage = Callable[[int], Image | None]
"""Finds the image that an object had before an entry."""


class EntryEncoder:
    """Encodes the entries that are written under one grant, in order."""

    def __init__(self) -> None:
        self._written: dict[int, Image] = {}
        """The latest images of large objects. They are shared with the store, so they take no extra
        memory.
        """

    def encode(self, entry: Entry) -> bytes:
        """The payload of the log's next entry."""
        written = self._written
        patches = []
        for image in entry.images:
            if written and image.oid in written:
                patch = make_patch(written.pop(image.oid), image)
                if patch:
                    patches.append(patch)
            if len(image.data or b"") >= PATCHED_BYTES:
                written[image.oid] = image
        if not patches:
            return encode(entry)
        patched = {patch.oid for patch in patches}
        images = [image for image in entry.images if image.oid not in patched]
        if isinstance(entry, RecordedEntry):
            return encode(replace(entry, images=images, patches=patches))
        return encode(
            PatchedEntry(
                images=images,
                patches=patches,
                outputs=entry.outputs,
                received=entry.received,
                suspects=entry.suspects,
            )
        )


def decode_entry(payload: bytes, previous: PreviousImage | None) -> Entry:
    """Decode an entry and apply its patches. Raises ValueError or WireError if it is invalid.

    `previous(oid)` returns an object's image before this entry. If it is None, the images are omitted.
    """
    try:
        entry = decode(payload)
    except WireError:
        return _decode_joined(payload, previous)
    return _apply_patches(entry, previous)


def causes_of(entry: Entry) -> list[Cause] | None:
    """Why the objects of an entry have changed; None if that was not recorded."""
    return entry.causes if isinstance(entry, RecordedEntry) else None


def decode_changes(payload: bytes, later: PreviousImage) -> tuple[set[str], list[Cause] | None]:
    """Return the kinds that a valid entry has changed, and why. `later` finds an image after the entry."""
    try:
        entry = decode(payload)
    except WireError:
        return {UNKNOWN_KIND}, None  # see `_decode_joined`
    assert isinstance(entry, Entry | PatchedEntry)
    kinds = {image.kind for image in entry.images}
    if not isinstance(entry, PatchedEntry):
        return kinds, causes_of(entry)
    for patch in entry.patches:
        image = later(patch.oid)
        kinds.add(image.kind if image else UNKNOWN_KIND)
    return kinds, None


def _apply_patches(entry: Any, previous: PreviousImage | None) -> Entry:
    if not isinstance(entry, Entry | PatchedEntry):
        raise ValueError(f"it is a {type(entry).__name__}, not an Entry")
    if previous is None:
        return Entry([], entry.outputs, entry.received, entry.suspects)
    if isinstance(entry, Entry) and not (isinstance(entry, RecordedEntry) and entry.patches):
        return entry
    patched = [apply_patch(previous(patch.oid), patch) for patch in entry.patches]
    if isinstance(entry, RecordedEntry):
        return replace(entry, images=entry.images + patched, patches=[])
    return Entry(entry.images + patched, entry.outputs, entry.received, entry.suspects)


def _decode_joined(payload: bytes, previous: PreviousImage | None) -> Entry:
    """Decode a payload in which the entry is preceded by others that were never submitted separately.

    Workers of an earlier release wrote such payloads after a MemoryError. They had executed all the entries,
    so these are merged into one. Any other messages among them were never sent, and are skipped.
    """
    *earlier, last = [decode(payload[:1] + value) for value in values_in(payload[1:])]
    joined = Entry([], [])
    changed: dict[int, Image] = {}

    def current(oid: int) -> Image | None:
        if oid in changed:
            return changed[oid]
        assert previous is not None
        return previous(oid)

    earlier_entries = [message for message in earlier if isinstance(message, Entry | PatchedEntry)]
    for part in (*earlier_entries, last):
        entry = _apply_patches(part, current if previous else None)
        changed |= {image.oid: image for image in entry.images}
        joined.outputs.extend(entry.outputs)
        joined.received.extend(entry.received)
        joined.suspects.extend(entry.suspects)
    joined.images.extend(changed.values())
    return joined
