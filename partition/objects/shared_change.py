"""What clients see of an object's stored fields, and how a change of the object affects that."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgpack
from msgspec import Struct

from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.protocol import shared_changes
from connserver.protocol.list_splices import list_splices
from connserver.protocol.model import Message
from partition.objects.schema.kinds import Kind

MAX_UNMERGED_SLICES = 16


class SharedPart(Struct, frozen=True):
    """A changed shared field: its packed values, or slices of them that contain all differences.

    `skipped` is the number of items before a slice of a list, after all earlier parts. The slices of a map
    are unordered; `appended` lists the keys that were added or moved to its end. Both are None for a whole
    value. With `parents`, `name` is not a field, but a key of the map with that path.
    """

    name: str
    before: bytes
    after: bytes
    skipped: int | None = None
    appended: Sequence[str] | None = None
    parents: tuple[str, ...] = ()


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
        parts = self.parts
        difference = None
        if parts is not None and _are_fields(parts):
            difference = _merged_difference(parts)
        elif parts and _has_few_slices(parts, len(self.image.data or b"")):
            difference = _nested_difference(parts)
        if difference is None:
            return shared_changes.difference(shared_state(kind, self.former), shared_state(kind, self.image))
        return difference

    def states(self, kind: Kind) -> tuple[Message, Message]:
        """Return the fields before and after the change. A map has at least the entries that have changed."""
        if self.parts is not None and _are_fields(self.parts) and (merged := _merged(self.parts)):
            return merged[:2]
        return shared_state(kind, self.former), shared_state(kind, self.image)


def _are_fields(parts: Sequence[SharedPart]) -> bool:
    """Whether all parts are whole fields, or slices of fields that are maps."""
    return all(part.skipped is None and not part.parents for part in parts)


def _has_few_slices(parts: Sequence[SharedPart], image_bytes: int) -> bool:
    """Slices of a list are not merged, so after many changes the whole images give a smaller difference."""
    sizes = [len(part.after) for part in parts if part.skipped is not None]
    return len(sizes) <= MAX_UNMERGED_SLICES and sum(sizes) <= image_bytes


def _nested_difference(parts: Sequence[SharedPart]) -> Message | None:
    """Return the difference of any parts, or None if one of them is inside a value that another replaces."""
    siblings: dict[tuple[str, ...], list[SharedPart]] = {}
    replaced: set[tuple[str, ...]] = set()
    for part in parts:
        if part.skipped is None:
            siblings.setdefault(part.parents, []).append(part)
            path = (*part.parents, part.name)
            if part.appended is None:
                replaced.add(path)
            else:
                replaced.update((*path, key) for key in (*msgpack.unpackb(part.before), *part.appended))
    total: dict[str, Any] = {}
    for part in parts:
        path = (*part.parents, part.name)
        is_inside_field = part.parents or part.skipped is not None
        if is_inside_field and any(path[: end + 1] in replaced for end in range(len(path))):
            return None
        if part.skipped is not None:
            for at, *items in list_splices(part.before, part.after):
                total.setdefault("splice", []).append([[*path], part.skipped + at, *items])
    for parents in sorted(siblings, key=len):
        if (difference := _merged_difference(siblings[parents])) is None:
            return None
        _include(total, difference, parents)
    return total


def _include(total: dict[str, Any], difference: Any, parents: tuple[str, ...]) -> None:
    """Add the difference of the map at `parents` to that of the object."""
    for path in difference.get("gone", ()):
        total.setdefault("gone", []).append([*parents, *path])
    for path, *splice in difference.get("splice", ()):
        total.setdefault("splice", []).append([[*parents, *path], *splice])
    if "set" in difference:
        for key in ("set", *parents):
            total = total.setdefault(key, {})
        total.update(difference["set"])


def _merged_difference(parts: Sequence[SharedPart]) -> Message | None:
    """Return the difference of whole values and slices of maps that have the same parents."""
    merged = _merged(parts)
    return merged and _ordered_difference(*merged)


def _merged(parts: Sequence[SharedPart]) -> tuple[Message, Message, dict[str, list[str]]] | None:
    """Return the values before and after such parts, and the keys that were appended to each."""
    before: dict[str, Any] = {}
    after: dict[str, Any] = {}
    appended: dict[str, list[str]] = {}
    for part in parts:
        old, new = msgpack.unpackb(part.before), msgpack.unpackb(part.after)
        types = {type(old), type(new), type(before.get(part.name)), type(after.get(part.name))}
        if part.appended is not None:
            appended.setdefault(part.name, []).extend(part.appended)
        elif type(old) is dict is type(new) and len(parts) > 1:
            appended.setdefault(part.name, []).extend(shared_changes.appended_keys(old, new))
        if part.name not in before:
            before[part.name], after[part.name] = old, new
        elif types == {dict}:
            _add_entries(before[part.name], after[part.name], old, new)
        elif dict not in types:
            after[part.name] = new
        else:
            return None
    return before, after, appended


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
