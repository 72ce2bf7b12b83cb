"""The baseline of a list or map: its packed form at the end of the last transaction.

A used value is packed again and compared with its baseline, so it does not matter how it was changed. Only
what differs is checked. A rollback unpacks the baseline, so nothing has to be copied before a change.

Invariant: after `compare` and after `restore`, only the object refers to the lists and maps in the field.
Whatever a plugin may still hold has been replaced by a copy.

Code that replaces a field outside a transaction must drop that field's baseline.
"""

from __future__ import annotations

from typing import Any, Protocol, TypeAlias

import msgpack
from msgspec import Struct

from connserver.protocol.objects import copied
from connserver.protocol.packing import reusable_packer
from partition.objects.exact_form import pack_exact
from partition.objects.schema.fields import FieldType
from partition.objects.shared_change import SharedPart
from partition.objects.tracking.watched_maps import normalized

Attributes: TypeAlias = dict[str, Any]

_pack = reusable_packer()


class Baseline(Protocol):
    """The baseline of one field. `attributes` are the object's current ones, `before` the former ones."""

    stored: bytes
    """The value's stored form; empty for a transient field."""

    def differs(self, value: Any) -> bool:
        """Whether the value may have changed. Nothing is checked or replaced."""

    def compare(self, attributes: Attributes, before: Attributes) -> Update | None:
        """Check and return what has changed, if anything. The baseline stays as it is until `commit`.

        Raises ValueError or TypeError for an invalid value, without a message for users.
        """

    def commit(self, update: Update) -> bool:
        """Apply the update. False if the value has outgrown this baseline, which must then be dropped."""

    def restore(self, attributes: Attributes, before: Attributes) -> None:
        """Put the former value into `before`."""


class Update(Struct, eq=False):
    """A checked change of one field.

    `state`: what the baseline needs to commit it. `keys`: the changed entries of a map; None for the
    whole field. Stored fields also have their new `stored` form, and the `parts` of it that have changed.
    """

    state: Any
    keys: set[Any] | None = None
    stored: bytes = b""
    parts: tuple[SharedPart, ...] = ()


def checked_copy(type_: FieldType, value: Any, exact: bytes | None, is_transient: bool) -> tuple[Any, bytes]:
    """Check a value, and return a copy and the copy's exact form; ValueError if the value is invalid.

    `exact` is the value packed with all its types (see `partition.objects.exact_form`), or None if that has
    failed. The copy of a stored value is what loading it would give.

    The fast check decodes `exact` with the type's schema, which also makes a copy. It can refuse a valid
    value, so without that copy the ordinary check decides.
    """
    copy = None if exact is None else type_.checked(value, exact)
    if copy is None:
        try:
            type_.check(value)
        except ValueError:
            # A watched map or a numpy scalar, for example, is valid once it has its built-in type.
            value = normalized(value)
            type_.check(value)
    elif exact is not None and (is_transient or type_.convert is None):
        # The value is never stored, or loading converts nothing in it, so the fast copy will do.
        return copy, exact
    # A stored value takes a round trip through its stored form, in which a `Ref` loses its name.
    copy = copied(value) if is_transient else type_.from_stored(msgpack.unpackb(_pack(value)))
    return copy, pack_exact(copy)
