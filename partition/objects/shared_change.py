"""What clients see of an object's stored fields, and how a change of the object affects that."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgpack
from msgspec import Struct

from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.protocol import shared_changes
from connserver.protocol.model import Message
from partition.objects.kinds import Kind


class SharedPart(Struct, frozen=True):
    """A changed shared field: its packed values, or slices of them that contain all differences.

    `skipped` is the number of list items before the slice. The slices of a map are unordered; `appended`
    lists the keys that were added or moved to its end, and is None for a whole value.
    """

    name: str
    before: bytes
    after: bytes
    skipped: int
    appended: Sequence[str] | None = None


class SharedChange(Struct, frozen=True, eq=False):
    """A change of an object whose kind has shared fields.

    `image` is the new image, whose `data` is None for a deletion. `former` is None for a new object. `parts`
    lists all changes in order, in the form that clients see, or is None if they are unknown.
    """

    image: Image
    former: Image | None
    parts: tuple[SharedPart, ...] | None = None

    def difference(self, kind: Kind) -> Message:
        """Return the difference to send to clients, which is empty if they see no change."""
        before: dict[str, Any] = {}
        after: dict[str, Any] = {}
        appended: dict[str, list[str]] = {}
        for part in self.parts or ():
            old, new = msgpack.unpackb(part.before), msgpack.unpackb(part.after)
            types = {type(old), type(new), type(before.get(part.name)), type(after.get(part.name))}
            if part.appended is not None:
                appended.setdefault(part.name, []).extend(part.appended)
            elif type(old) is dict is type(new) and len(self.parts or ()) > 1:
                appended.setdefault(part.name, []).extend(shared_changes.appended_keys(old, new))
            if part.name not in before:
                before[part.name], after[part.name] = old, new
            elif types == {dict}:
                _add_entries(before[part.name], after[part.name], old, new)
            elif types.isdisjoint((dict, list)):
                after[part.name] = new
            else:
                break  # slices of a list may cover different ranges, so compare the whole images
        else:
            if self.parts is not None:
                return self._with_absolute_indexes(_ordered_difference(before, after, appended))
        return shared_changes.difference(shared_state(kind, self.former), shared_state(kind, self.image))

    def _with_absolute_indexes(self, difference: Message) -> Message:
        """Shift the splice positions, which are relative to the slices, to positions in the whole lists."""
        skipped = {part.name: part.skipped for part in self.parts or ()}
        splices: Any = difference.get("splice", ())
        for splice in splices:
            path, at, *_ = splice
            if len(path) == 1:
                splice[1] = at + skipped[path[0]]
        return difference


def _ordered_difference(
    before: dict[str, Any], after: dict[str, Any], appended: dict[str, list[str]]
) -> Message:
    """Return the difference of fields, of which those in `appended` hold unordered entries of maps."""
    moved: list[Any] = []
    for name, keys in appended.items():
        old, new = before[name], after[name]
        last = {key: new.pop(key) for key in reversed(keys) if key in new}
        for key in last:
            if key in old:
                del old[key]
                moved.append([name, key])
        after[name] = {key: new[key] for key in old if key in new} | dict(reversed(last.items()))
    difference: Any = shared_changes.difference(before, after)
    if moved:
        difference["gone"] = moved + difference.get("gone", [])
    return difference  # type: ignore[no-any-return]


def _add_entries(before: Message, after: Message, old: Message, new: Message) -> None:
    """Merge a further change of map entries, from `old` to `new`, into `before` and `after`."""
    for name, value in old.items():
        if name not in after:
            before.setdefault(name, value)
        elif name not in new:
            del after[name]
    after.update(new)


def combined(changes: Sequence[SharedChange]) -> SharedChange:
    """Combine consecutive changes of the same object into one."""
    first, last = changes[0], changes[-1]
    if first is last:
        return last
    parts = [part for change in changes for part in change.parts or ()]
    is_known = all(change.parts is not None for change in changes)
    return SharedChange(last.image, first.former, tuple(parts) if is_known else None)


def shared_state(kind: Kind, image: Image | None) -> Message:
    """Return the stored shared fields of an image as clients see them.

    The result is empty if the object is missing or unreadable; its callbacks then fail with the reason.
    """
    if image is None or image.data is None:
        return {}
    try:
        fields = kind.read(image)
    except PluginLoadError:
        return {}
    if kind.differs:
        return {field.name: field.shown(fields.get(field.name, field.default)) for field in kind.shared}
    return {field.name: fields.get(field.name, field.default) for field in kind.shared}
