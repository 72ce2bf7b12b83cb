"""What clients see of an object's stored fields, and what a change of the object changes in that."""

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
    """A shared field that has changed: its packed values, or a part of them that has all that is different.

    `skipped`: how many items of a list are before this part.
    """

    name: str
    before: bytes
    after: bytes
    skipped: int


class SharedChange(Struct, frozen=True, eq=False):
    """A change of an object whose kind has shared fields.

    `image`: the new one; its `data` is None if the object was deleted. `former`: None for a new object.
    `parts`: all that has changed, one after the other, in the form that clients see; None if it is unknown.
    """

    image: Image
    former: Image | None
    parts: tuple[SharedPart, ...] | None = None

    def difference(self, kind: Kind) -> Message:
        """What has changed for clients, as in `connserver.protocol.shared_changes`; empty if nothing has."""
        before: dict[str, Any] = {}
        after: dict[str, Any] = {}
        for part in self.parts or ():
            old, new = msgpack.unpackb(part.before), msgpack.unpackb(part.after)
            types = {type(old), type(new), type(before.get(part.name)), type(after.get(part.name))}
            if part.name not in before:
                before[part.name], after[part.name] = old, new
            elif types == {dict}:
                _add_entries(before[part.name], after[part.name], old, new)
            elif types.isdisjoint((dict, list)):
                after[part.name] = new
            else:
                break  # lists, of which this is perhaps another part
        else:
            if self.parts is not None:
                return self._with_absolute_indexes(shared_changes.difference(before, after))
        return shared_changes.difference(shared_state(kind, self.former), shared_state(kind, self.image))

    def _with_absolute_indexes(self, difference: Message) -> Message:
        """A difference of parts as one of the whole."""
        skipped = {part.name: part.skipped for part in self.parts or ()}
        splices: Any = difference.get("splice", ())
        for splice in splices:
            path, at, *_ = splice
            if len(path) == 1:
                splice[1] = at + skipped[path[0]]
        return difference


def _add_entries(before: Message, after: Message, old: Message, new: Message) -> None:
    """Some entries of a map have changed again, from `old` to `new`."""
    for name, value in old.items():
        if name not in after:
            before.setdefault(name, value)
        elif name not in new:
            del after[name]
    after.update(new)


def combined(changes: Sequence[SharedChange]) -> SharedChange:
    """One change in place of several of the same object, which follow each other."""
    first, last = changes[0], changes[-1]
    if first is last:
        return last
    parts = [part for change in changes for part in change.parts or ()]
    is_known = all(change.parts is not None for change in changes)
    return SharedChange(last.image, first.former, tuple(parts) if is_known else None)


def shared_state(kind: Kind, image: Image | None) -> Message:
    """The stored shared fields of an image as clients see them.

    Empty if there is no object or it cannot be read: then each callback on it fails with the reason.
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
