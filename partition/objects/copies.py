"""The copy of a lent object, which stands in for it in a transaction of another group.

Invariant: a handler cannot tell a copy from a borrowed object of its own group.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from connserver.cluster.messages import Image
from connserver.limits import NEARBY_BYTES, OBJECT_BYTES
from connserver.protocol.objects import Object
from connserver.protocol.packing import map_header, reusable_packer
from connserver.protocol.records import Row, pack_record, replace
from partition.objects.edits import Edit, find_edit, unpack
from partition.objects.exact_form import PACK_ERRORS
from partition.objects.invisible import Parts, stored_value
from partition.objects.kinds import Field, Kind
from partition.objects.storing import check_fields

_pack = reusable_packer()
_split_fields = msgspec.msgpack.Decoder(dict[str, msgspec.Raw]).decode


class Copy(Row):
    """A lent object. `oid` is its ID, which for an entity can differ from that of its `image`.

    `transients` is the packed map of its transient fields, and `declaration` is that of its lender's kind.
    """

    oid: int
    image: Image
    transients: bytes
    declaration: dict[int, int]
    has_invisible: bool

    @property
    def size(self) -> int:
        """The bytes of its fields."""
        return len(self.image.data or b"") + len(self.transients)

    def fits(self, kind: Kind) -> bool:
        """Whether the lender can read what this version of the kind writes, and the other way round."""
        own = kind.declaration
        return kind.schema == self.image.schema and (
            own == self.declaration
            or all(own.get(name, type_) == type_ for name, type_ in self.declaration.items())
        )


def pack_transients(kind: Kind, live: Object) -> bytes:
    """Return `Copy.transients` for an object."""
    return _pack({name: live.__dict__[name] for name in kind.transients})


def check_writable(kind: Kind, changed: Iterable[str]) -> None:
    """Raise ValueError unless a transaction may change these fields of an object that it has borrowed."""
    for name in changed:
        if name in kind.unique or name in kind.transients:
            what = "unique" if name in kind.unique else "fast or transient"
            raise ValueError(
                f"kind {kind.name}: the field {name!r} is {what}, so it is read-only in a borrowed object; "
                "make that object `me`, or change the field with ctx.call"
            )


class CopyDraft:
    """The `Draft` of a copy. Large lists and maps are unpacked only if the handler uses them.

    After `check`, `edits` has the changes, or is None if the object was deleted.
    """

    def __init__(self, kind: Kind, copy: Copy) -> None:
        self.kind = kind
        self.used: dict[str, bytes] = {}
        """The lists and maps that the handler has used, as they were packed before."""
        self.edits: dict[str, Edit] | None = {}
        image = copy.image
        self._stored: dict[str, Any] = _split_fields(image.data or b"")
        is_checked = copy.declaration == kind.declaration and not copy.has_invisible
        postponed = {name: msgspec.Raw(empty) for name, empty in self._large_fields()} if is_checked else {}
        if postponed:
            image = replace(image, data=pack_record(self._stored | postponed))
        self.live = kind.load(image)
        attributes = self.live.__dict__
        for name in postponed:
            del attributes[name]
        for name, value in unpack(copy.transients).items():
            if name in kind.transients:
                attributes[name] = kind.fields[name].adapted(value)[0]
        self._before = attributes.copy()
        self.live._draft = self

    def _large_fields(self) -> Iterable[tuple[str, bytes]]:
        """Yield the large lists and maps, each with its empty value. None of them can be a `nearby` field."""
        for name in self.kind.containers:
            type_ = self.kind.fields[name].type
            if len(self._stored.get(name, b"")) > NEARBY_BYTES and (type_.is_list or type_.values):
                yield name, _pack([] if type_.is_list else {})

    def use(self, field: Field) -> None:
        """Record the first use of a list or map."""
        name, attributes = field.name, self.live.__dict__
        if name in self._before:
            self.used[name] = _pack(self._before[name])
            return
        stored = bytes(self._stored[name])
        value = attributes[name] = self._before[name] = field.type.from_stored(unpack(stored))
        self.used[name] = _pack(value) if field.type.has_defaults else stored

    def check(self, known: Parts | None) -> bool:
        """Find and check the changes, and return whether there are any; see `Draft.check`."""
        kind, attributes, before = self.kind, self.live.__dict__, self._before
        if self.edits is None:
            return True
        if attributes.keys() != before.keys():
            check_fields(kind, self.live, before)
        for name in [name for name in before if name in self.used or attributes[name] is not before[name]]:
            try:
                edit = self._edit(name, known)
            except PACK_ERRORS:
                check_fields(kind, self.live, [name])  # explains the error, or makes nested maps plain
                edit = self._edit(name, known)
            if edit is not None:
                self.edits[name] = edit
        check_writable(kind, self.edits)
        if not self.edits.keys().isdisjoint(kind.public):
            kind.check_public_size(self.live)
        size = sum(len(_pack(name)) + len(value) for name, value in self._stored.items())
        if size + len(map_header(len(self._stored))) > OBJECT_BYTES:
            raise kind.too_large(bytes(size))
        return bool(self.edits)

    def _edit(self, name: str, known: Parts | None) -> Edit | None:
        type_, value = self.kind.fields[name].type, self.live.__dict__[name]
        packed = _pack(value)
        is_same = packed == (self.used.get(name) or _pack(self._before[name]))
        stored = bytes(self._stored.get(name, b""))
        if known and name in self.kind.containers:
            type_.check(value)
            own = self.live._invisible.parts.get(name, ()) if self.live._invisible else ()
            packed = self._stored[name] = _pack(stored_value(value, own, known))
            return None if packed == stored else Edit(packed)
        if is_same:
            return None
        edit, part = find_edit(stored, value, packed)
        type_.check(part if type_.is_list or type_.values else value)
        self._stored[name] = packed
        return edit
