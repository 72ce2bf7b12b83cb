"""`Ref`, an object id as a string of 16 hex digits.

Fields and messages hold ids in this form, so a reference can be stored, sent and compared without conversion.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Generic, Self, TypeVar

from connserver.protocol.ids import ObjectId, format_oid, parse_oid

if TYPE_CHECKING:
    from connserver.protocol.objects import Object

K = TypeVar("K", covariant=True)

_FORMATTED = re.compile("[0-9a-f]{16}")


class Ref(str, Generic[K]):
    """A reference to an object in any partition: a string that holds the object's ID.

    `Ref[Player]` also names the kind. `Ref(value)` accepts an object, or an ID as an integer, 16 hex digits
    or decimal `partition:local`. Any other string raises `ValueError`.

    The `named` attribute is the name from which the ID was derived, if the reference came from
    `ctx.objects.named` or `ctx.objects.user`. It is empty once the reference has been stored or sent.

    Example:

        @plugin.kind("player")
        class Player(Object):
            friend: Ref[Object] | None = None

        @plugin.method("friend.choose")
        def choose(ctx: Context, me: Player, name: str) -> None:
            me.friend = ctx.objects.user(name)
            ctx.tell(me.friend, "friend.chosen", by=me.ref)
    """

    __slots__ = ("named",)

    if TYPE_CHECKING:
        named: str

    def __new__(cls, target: int | str | Object, named: str = "") -> Self:
        if isinstance(target, str):
            is_formatted = type(target) is str and _FORMATTED.fullmatch(target)
            text = target if is_formatted else format_oid(parse_oid(target))
        elif isinstance(target, int):
            text = format_oid(target)
        else:
            text = format_oid(target.oid)
        reference = str.__new__(cls, text)
        reference.named = named
        return reference

    @property
    def oid(self) -> ObjectId:
        """The 64-bit ID of the referenced object."""
        return ObjectId(int(self, 16))

    def __repr__(self) -> str:
        return f"Ref({str(self)!r})"
