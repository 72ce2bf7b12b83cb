"""A large list or map in the copy of a lent object.

A copy serves one transaction, so a baseline would cost more than it saves. The value is unpacked at its first
use, and only the entries that the handler has changed are checked and packed.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import compress, islice
from operator import is_not, ne
from typing import Any

import msgspec

from connserver.protocol.packing import array_header, reusable_packer
from connserver.protocol.records import pack_record
from partition.objects.exact_form import PACK_ERRORS, exact_or_none, pack_each_exact, unpack_exact
from partition.objects.schema.kinds import Field
from partition.objects.tracking.baselines import checked_copy
from partition.objects.tracking.edits import Edit, unpack
from partition.objects.tracking.watched_maps import WatchedMap, watched

_pack = reusable_packer()
split_map = msgspec.msgpack.Decoder(dict[str, msgspec.Raw]).decode


class CopiedValue:
    """The `stored` value of a field. Until `load`, it takes the value's place in the object."""

    def __init__(self, field: Field, stored: msgspec.Raw) -> None:
        self.size = len(stored)
        """The packed size, which `find_edit` updates."""
        self._field = field
        self._stored: bytes | msgspec.Raw = stored
        self._value: Any = None
        self._former: Any = None
        """The entries as they were loaded. A list whose items can change in place has their exact forms."""

    def __repr__(self) -> str:
        return repr(self._field.from_stored(unpack(self._stored)))

    def load(self) -> Any:
        """Return the value for the handler. The lender has checked it."""
        type_ = self._field.type
        value = type_.from_stored(unpack(self._stored))
        if type_.has_defaults:
            type_.check(value)  # adds them
            self._stored = _pack(value)
            self.size = len(self._stored)
        if type_.is_list:
            self._value = value
            self._former = pack_each_exact(value) if type_.nested else value.copy()
        else:
            self._value = watched(value, nested=type_.nested)
            self._former = value
        return self._value

    def find_edit(self, value: Any) -> Edit | None:
        """Check the field's new value, and return its edit if it has changed. Raises one of PACK_ERRORS."""
        if self._field.type.is_list and type(value) is list:
            try:
                return self._edit_list(value)
            except PACK_ERRORS:
                pass  # a WatchedMap among the items is valid, but has no exact form
        elif value is self._value:
            return self._edit_map(value)
        packed = _pack(self._checked(value))
        self.size = len(packed)
        return None if packed == bytes(self._stored) else Edit(packed)

    def _edit_list(self, value: list[Any]) -> Edit | None:
        former = self._former
        nested = self._field.type.nested
        # Comparing the items with `==` would miss a change from 1 to 1.0 or True.
        current, differ = (pack_each_exact(value), ne) if nested else (value, is_not)
        shorter = min(len(former), len(current))
        head = _first(map(differ, former, current), shorter)
        tail = _first(map(differ, reversed(former), reversed(current)), shorter - head)
        # The edit replaces what lies between the unchanged `head` and `tail`.
        old = former[head : len(former) - tail]
        new = self._checked(value[head : len(value) - tail])
        if nested:
            old = list(map(unpack_exact, old))
        before, after = _pack(old), _pack(new)
        self._resize(len(after) - _header_bytes(new) - len(before) + _header_bytes(old), value)
        return None if before == after else Edit(after, span=(head, len(former) - tail))

    def _edit_map(self, value: WatchedMap) -> Edit | None:
        if not (value.used or value.removed or value.is_exposed):
            return None
        former: dict[str, Any] = split_map(self._stored) if self._field.type.nested else self._former
        # A plugin may have used a Ref or an enum to look up the string that equals it.
        removed = {str.__str__(key) for key in value.removed if key in former}
        used = (
            former.keys() if value.is_exposed else {str.__str__(key) for key in value.used if key in former}
        )
        existing = sorted(used - removed)
        added_count = len(value) - len(former) + len(removed)
        added = list(islice(reversed(value), added_count))[::-1]  # new entries are at the end
        new = self._checked({key: dict.__getitem__(value, key) for key in (*existing, *added)})
        for key in existing:
            if _pack(new[key]) == pack_record(former[key]):
                del new[key]
        old = {key: former[key] for key in (*removed, *new) if key in former}
        packed = _pack(new)
        self._resize(len(packed) - _header_bytes(new) - len(pack_record(old)) + _header_bytes(old), value)
        return Edit(packed, removed=sorted(removed)) if new or removed else None

    def _checked(self, value: Any) -> Any:
        return checked_copy(self._field.type, value, exact_or_none(value), is_transient=False)[0]

    def _resize(self, growth: int, value: Any) -> None:
        self.size += growth + _header_bytes(value) - _header_bytes(self._former)


def _first(differences: Iterable[bool], limit: int) -> int:
    """Return the position of the first difference, or `limit`."""
    return next(compress(range(limit), differences), limit)


def _header_bytes(container: Any) -> int:
    return len(array_header(len(container)))  # that of a map has the same size
