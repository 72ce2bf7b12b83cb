"""Finds the kinds in which the built-in parts store data about players, and reads a player's objects."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from connserver.admin.client import Admin
from connserver.cluster.admin_api.objects import ListKinds, StoredObject
from connserver.cluster.admin_api.players import ListPlayerObjects
from connserver.protocol.ids import named_id
from connserver.protocol.names import ACCOUNT_NAME_KIND, CONDUCT, TOMBSTONE

PURCHASE_FIELDS: Final = ("order_number", "is_acknowledged", "running_checks")


@dataclass(frozen=True, slots=True)
class PartKinds:
    """The names of the kinds of each purpose. A list is empty if no plugin has that part."""

    user: str
    account_names: list[str]
    account_records: list[str]
    cards: list[str]
    conducts: list[str]
    tombstones: list[str]
    deliveries: list[str]
    store_purchases: list[str]
    refusals: list[str]


def read_part_kinds(admin: Admin, group: int = 0) -> PartKinds:
    """Recognize the kinds by suffix and fields, because a game chooses the names of its parts."""
    details = admin.call(ListKinds(group=group)).details
    fields = details.declared

    def select(suffix: str, *required: str) -> list[str]:
        return sorted(
            kind for kind, names in fields.items() if kind.endswith(f"-{suffix}") and {*required} <= {*names}
        )

    return PartKinds(
        user=details.user,
        account_names=select(ACCOUNT_NAME_KIND, "player", "proof"),
        account_records=select("record", "identities", "browsers"),
        cards=select("card", "name", "login_name", "login_picture"),
        conducts=select(CONDUCT, "mute", "ban"),
        tombstones=select(TOMBSTONE, "remnant"),
        deliveries=select("delivery", "claim", "purchase"),
        store_purchases=select("purchase", *PURCHASE_FIELDS),
        refusals=select(
            "refusal", "player", "store", "code", "order_number", "product", "reason", "at", "count"
        ),
    )


def read_player_objects(admin: Admin, users: Iterable[str], kinds: Sequence[str]) -> list[StoredObject]:
    """Return the objects of these kinds that belong to these login names, with one request per group."""
    if not kinds:
        return []
    groups = admin.groups
    by_group = dict[int, list[str]]()
    for user in users:
        by_group.setdefault(groups.of(named_id("user", user)), []).append(user)
    return [
        stored
        for group, names in by_group.items()
        for stored in admin.call(ListPlayerObjects(group=group, users=names, kinds=[*kinds])).objects
    ]
