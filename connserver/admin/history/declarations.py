"""What the running plugins declare about their kinds and payments, as the history and undo need it."""

from __future__ import annotations

from dataclasses import dataclass, field

from connserver.admin.client import Admin
from connserver.admin.players.part_kinds import PURCHASE_FIELDS
from connserver.cluster.admin_api.base import GameFields
from connserver.cluster.admin_api.objects import DeclaredKind, ListKinds
from connserver.world.places import split_place
from partition.interface.objects import USER, Masking


@dataclass(slots=True)
class Declarations:
    """The declarations of all groups.

    `kinds` has the `schema`, `defaults` and `undo` policy of each kind. `payment_handlers` names the methods
    and HTTP routes that begin a payment. For the other fields, see `KindDetails`.
    """

    kinds: dict[str, DeclaredKind] = field(default_factory=dict)
    user_kinds: set[str] = field(default_factory=lambda: {USER})
    payment_handlers: set[str] = field(default_factory=set)
    masking: Masking = field(default_factory=Masking)
    instance_kinds: set[str] = field(default_factory=set)
    maps_with_floors: dict[str, list[str]] = field(default_factory=dict)

    @classmethod
    def read(cls, admin: Admin) -> Declarations:
        """Ask the primary of every group, because groups can run different plugins."""
        merged = cls()
        for group in admin.groups:
            declared = admin.call(ListKinds(group=group))
            details = declared.details
            merged.kinds |= declared.kinds
            merged.instance_kinds.update(details.instance_kinds)
            merged.maps_with_floors |= details.maps_with_floors
            merged.user_kinds.add(details.user)
            merged.payment_handlers.update(details.payments)
            merged.masking.declared.update(details.declared)
            for kind, names in details.sensitive.items():
                merged.masking.sensitive[kind] = sorted({*names, *merged.masking.sensitive.get(kind, ())})
        return merged

    def undo_policy(self, kind: str) -> str:
        """Return the `undo` option of a kind."""
        return self.kinds[kind].undo if kind in self.kinds else "reverse"

    def has_floors(self, chunk_kind: str, place: str) -> bool:
        """Whether the map of a chunk has floors above each other."""
        return split_place(place)[0] in self.maps_with_floors.get(chunk_kind, ())

    def is_purchase(self, kind: str, method: str) -> bool:
        """Whether a change belongs to a `Purchases` with stores: one of its records, or by `on_unlock`."""
        if method.endswith(".unlock"):
            kind = f"{method.removesuffix('.unlock').partition('.')[2]}-purchase"
        return kind.endswith("-purchase") and {*PURCHASE_FIELDS} <= {*self.masking.declared.get(kind, ())}

    def schema(self, kind: str) -> int | None:
        """Return the schema version of a kind, or None if no plugin declares it."""
        return self.kinds[kind].schema if kind in self.kinds else None

    def defaults(self, kind: str) -> GameFields:
        """Return the default values of a kind's fields."""
        return self.kinds[kind].defaults if kind in self.kinds else {}
