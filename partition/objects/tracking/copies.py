"""The copy of a lent object, which stands in for it in a transaction of another group.

Invariant: a handler cannot tell a copy from a borrowed object of its own group.
"""

from __future__ import annotations

from typing import Any

import msgspec

from connserver.cluster.messages import Image
from connserver.limits import OBJECT_BYTES
from connserver.protocol.objects import Object
from connserver.protocol.packing import reusable_packer
from connserver.protocol.records import Row, pack_record, replace
from partition.objects.exact_form import PACK_ERRORS
from partition.objects.schema.kinds import Field, Kind
from partition.objects.tracking.copied_values import CopiedValue, split_map
from partition.objects.tracking.drafts import Draft
from partition.objects.tracking.edits import Edit, unpack
from partition.objects.tracking.moves import Placed
from partition.objects.tracking.small_values import LARGE_MAP_BYTES
from partition.objects.tracking.storing import check_fields

_pack = reusable_packer()


class Copy(Row):
    """A lent object. `oid` is its ID, which for an entity can differ from that of its `image`.

    `transients` is the packed map of its transient fields, and `declaration` is that of its lender's kind.
    `has_invisible` says that TypedDicts in it have invisible members. For `readings`, see
    `partition.features.transactions.readings`.
    """

    oid: int
    image: Image
    transients: bytes
    declaration: dict[int, int]
    has_invisible: bool
    readings: dict[str, dict[str, Any]] = msgspec.field(default_factory=dict)

    @property
    def size(self) -> int:
        """The bytes of its fields."""
        return len(self.image.data or b"") + len(self.transients)

    def fits(self, kind: Kind) -> bool:
        """Whether the lender can read what this version of the kind writes, and the other way round."""
        if kind.schema != self.image.schema:
            return False
        own = kind.declaration
        if own == self.declaration:
            return True
        # During a reload, either side may have more fields, but those that both have must be declared alike.
        return all(own.get(name, type_) == type_ for name, type_ in self.declaration.items())


def pack_transients(kind: Kind, live: Object) -> bytes:
    """Return `Copy.transients` for an object."""
    return _pack({name: live.__dict__[name] for name in kind.transients})


def check_writable(kind: Kind, draft: Draft) -> None:
    """After `Draft.check`, raise ValueError if read-only fields of a borrowed object have changed."""
    unique = [name for name in kind.unique if draft.live.__dict__[name] != draft.before[name]]
    transients = draft.transients or ()
    if not unique and not transients:
        return
    if kind.is_tracked and "route" in transients:
        raise ValueError(
            f"entity {kind.name}: a borrowed entity cannot teleport, walk or stop; do that "
            "in one of its own methods, which you run with ctx.call"
        )
    name = [*unique, *transients][0]
    what = "unique" if unique else "fast or transient"
    raise ValueError(
        f"kind {kind.name}: the field {name!r} is {what}, so it is read-only in a borrowed object; "
        "make that object `me`, or change the field with ctx.call"
    )


class CopyDraft:
    """The draft of a copy: an ordinary `Draft`, except that each large list or map is a `CopiedValue`.

    After `check`, `edits` has the changes, or is None if the object was deleted.
    """

    def __init__(self, kind: Kind, copy: Copy) -> None:
        self.kind = kind
        self.edits: dict[str, Edit] | None = {}
        image = self.image = copy.image
        self._stored = split_map(image.data or b"")
        is_checked = copy.declaration == kind.declaration and not copy.has_invisible
        self._large = self._large_values() if is_checked else {}
        if self._large:
            empty: dict[str, Any] = {
                name: [] if kind.fields[name].type.is_list else {} for name in self._large
            }
            image = replace(image, data=pack_record(self._stored | empty))
        self.live = kind.load(image)
        attributes = self.live.__dict__
        attributes.update(self._large)
        for name, value in unpack(copy.transients).items():
            if name in kind.transients:
                attributes[name] = kind.fields[name].adapted(value)[0]
        self.draft = Draft(self.live, attributes.copy(), {})
        self.used = self.draft.used
        self.live._draft = self

    def _large_values(self) -> dict[str, CopiedValue]:
        kind = self.kind
        large = {}
        for name in kind.containers:
            if len(self._stored.get(name, b"")) >= LARGE_MAP_BYTES and name not in kind.public:
                field = kind.fields[name]
                if (field.type.is_list or field.type.values) and not field.violations:
                    large[name] = CopiedValue(field, self._stored[name])
        return large

    def use(self, field: Field) -> None:
        """Record the first use of a list or map."""
        name = field.name
        if name not in self._large:
            self.draft.use(field)
            return
        value = self.draft.before[name] = self._large[name].load()
        if name in self.live.__dict__:
            self.live.__dict__[name] = value
        self.used[name] = None

    def check(self, placed: Placed | None) -> bool:
        """Find and check the changes, and return whether there are any; see `Draft.check`."""
        kind = self.kind
        draft = self.draft
        if self.edits is None:
            return True
        if not draft.used and self.live.__dict__ == draft.before and not draft.has_retyped(kind):
            return False
        if draft.check(kind, placed):
            self.edits = self._edit_entries()
        check_writable(kind, draft)
        if not self.edits.keys().isdisjoint(kind.public):
            kind.check_public_size(self.live)
        return bool(self.edits)

    def close(self) -> None:
        """Break the reference cycle, or thousands of copies would wait for the next garbage collection."""
        self.live._draft = None

    def _edit_entries(self) -> dict[str, Edit]:
        kind = self.kind
        draft = self.draft
        attributes = self.live.__dict__
        edits = {}
        size = len(self.image.data or b"")
        for name in kind.stored:
            if draft.invisible and name in draft.invisible:
                self._large.pop(name, None)
                edit: Edit | None = Edit(draft.invisible[name][1])
            elif name in self._large and name in self.used:
                edit = self._edit_large(name)
            elif draft.updates and name in draft.updates:
                edit = Edit(draft.updates[name].stored)
            elif name not in self.used and attributes[name] is not draft.before[name]:
                edit = Edit(_pack(attributes[name]))
            else:
                continue
            if edit is not None:
                edits[name] = edit
                size += self._large[name].size if name in self._large else len(edit.value)
                if name in self._stored:
                    size -= len(self._stored[name])
                else:
                    size += len(_pack(name))  # the field is newer than the image
        if size > OBJECT_BYTES:
            raise kind.too_large(bytes(size))
        return edits

    def _edit_large(self, name: str) -> Edit | None:
        try:
            return self._large[name].find_edit(self.live.__dict__[name])
        except PACK_ERRORS:
            check_fields(self.kind, self.live, [name])  # raises the error with its explanation
            raise
