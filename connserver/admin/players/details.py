"""Operations that show what support staff need to know about one player."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from connserver.admin.client import Admin
from connserver.admin.entities import read_object
from connserver.admin.operations import Effect, Limit, Name, operation
from connserver.admin.players.names import find_by_chosen_name
from connserver.admin.players.part_kinds import read_part_kinds, read_player_objects
from connserver.admin.players.users import User, get_user, identify_user
from connserver.admin.roles import VIEWER
from connserver.admin.times import iso_time
from connserver.auth.player_keys import is_player_name
from connserver.cluster.admin_api.base import AdminRecord, GameFields
from connserver.cluster.admin_api.objects import StoredObject
from connserver.cluster.admin_api.players import ListUserGateways
from connserver.cluster.admin_api.status import GetStatus, NodeEndpoint
from connserver.cluster.admin_api.worlds import ListZones
from connserver.config.active_settings import active_config
from connserver.errors import ClusterError, NotFound
from connserver.protocol.ids import named_id, parse_oid, partition_of

if TYPE_CHECKING:
    from connserver.admin.history.records import PaymentList


class PenaltyRow(AdminRecord):
    """A "ban" or "mute" that has not been lifted. `until` is None if it is permanent."""

    penalty: str
    is_active: bool
    until: str | None
    because: str
    by: str


class IdentityRow(AdminRecord):
    """A linked user of an identity provider. `linked_at` is None if the stored link lacks it."""

    provider: str
    subject: str
    linked_at: str | None


class PurchaseRow(AdminRecord):
    """A purchase of `Purchases`. `remarks` says what is unusual about it, or why it is stuck."""

    at: str
    purchase: GameFields
    state: str = "delivered"
    remarks: str = ""


class AvatarRow(AdminRecord):
    """The player's avatar in a world. `zone` is "" while it is offline."""

    world: str
    oid: str
    zone: str


class PlayerRoute(AdminRecord):
    """The node of a player's primary, and the gateways of the connected sessions. None means unknown."""

    partition: int
    group: int
    node: str | None
    gateways: list[NodeEndpoint] | None


class PlayerDetails(AdminRecord):
    """A player. `name_conflicts`: other players who have chosen this player's login name as a name."""

    player: User
    route: PlayerRoute
    name_conflicts: list[str]
    penalties: list[PenaltyRow]
    identities: list[IdentityRow]
    has_paid: bool
    purchases: list[PurchaseRow]
    avatars: list[AvatarRow]
    problem: str = ""
    """Why nothing but `player` and `route` could be read, if so."""
    refusals: list[PurchaseRow] = []
    """The latest receipts that got no purchase record."""


@operation("user.show", VIEWER, Effect.READS)
def show_user(admin: Admin, user: Name) -> PlayerDetails:
    """Describe a player's penalties, identities, purchases and avatars. Raises NotFound."""
    player = get_user(admin, user)
    route = _read_route(admin, player)
    try:
        return _read_details(admin, player, route)
    except ClusterError as error:
        # Moderators must still reach the player's page while another group is down.
        return PlayerDetails(
            player=player,
            route=route,
            name_conflicts=[],
            penalties=[],
            identities=[],
            has_paid=False,
            purchases=[],
            avatars=[],
            problem=str(error),
        )


@operation("user.payments", VIEWER, Effect.READS)
def list_payments(admin: Admin, user: Name, limit: Limit = 50) -> PaymentList:
    """List the changes of a player's last payments, from the history."""
    from connserver.admin.history.reading import open_history
    from connserver.admin.history.records import PaymentList, change_list
    from connserver.admin.undo.execution import list_undos
    from partition.interface.undo import undone_actions

    if not active_config(admin.config).storage.history_days:
        return PaymentList([], more=False, is_recorded=False)
    with admin.retrying() as retrying, open_history(retrying) as history:
        changes, more = history.last_payments(named_id("user", identify_user(retrying, user)), limit)
        listed = change_list(changes, more, history.start_of(history.groups))
        reversed_actions = undone_actions(
            {undo.action: undo.actions for undo in list_undos(retrying) if undo.state == "done"}
        )
    undone = tuple(str(change.action) for change in changes if change.action.bytes in reversed_actions)
    return PaymentList(listed.changes, more, listed.complete_since, is_recorded=True, undone=undone)


def _read_route(admin: Admin, player: User) -> PlayerRoute:
    node = gateways = None
    with suppress(ClusterError):
        status = admin.call(GetStatus())
        node = next((group.primary for group in status.groups if group.id == player.group), None)
        names = admin.call(ListUserGateways(player.group, player.oid)) if player.connected else []
        gateways = [NodeEndpoint(each.node, each.endpoint) for each in status.gateways if each.name in names]
    return PlayerRoute(partition_of(parse_oid(player.oid)), player.group, node or None, gateways)


def _read_details(admin: Admin, player: User, route: PlayerRoute) -> PlayerDetails:
    kinds = read_part_kinds(admin, player.group)
    conducts, records, deliveries, store_purchases = (
        read_player_objects(admin, [player.user], names)
        for names in (kinds.conducts, kinds.account_records, kinds.deliveries, kinds.store_purchases)
    )
    purchases = [PurchaseRow(iso_time(each.fields["at"]), each.fields["purchase"]) for each in deliveries]
    purchases += map(_store_purchase, store_purchases)
    has_bought = any(row.state == "delivered" for row in purchases)
    name_conflicts = [] if is_player_name(player.user) else find_by_chosen_name(admin, kinds, player.user)
    return PlayerDetails(
        player=player,
        route=route,
        name_conflicts=[name for name in name_conflicts if name != player.user],
        penalties=[row for conduct in conducts for row in _penalties(conduct)],
        identities=[row for record in records for row in _identities(record)],
        has_paid=has_bought or any(record.fields.get("has_paid") for record in records),
        purchases=sorted(purchases, key=lambda row: row.at),
        avatars=list(_avatars(admin, player)),
        refusals=sorted(
            map(_refusal, read_player_objects(admin, [player.user], kinds.refusals)), key=lambda row: row.at
        ),
    )


def _refusal(refusal: StoredObject) -> PurchaseRow:
    fields = refusal.fields
    purchase = {name: fields[name] for name in ("store", "order_number", "product") if fields[name]}
    times = f", {fields['count']} times" if fields["count"] > 1 else ""
    return PurchaseRow(
        iso_time(fields["at"]), purchase, "refused", f"{fields['code']}{times}: {fields['reason']}"
    )


def _store_purchase(record: StoredObject) -> PurchaseRow:
    fields = record.fields
    remarks: tuple[Any, ...] = (
        fields["is_sandbox"] and "test purchase",
        fields.get("is_shared") and "shared by a family member",
        fields.get("is_restored") and "restored",
        fields.get("is_moved") and "moved to another player",
        fields["state"] == "delivered" and not fields["is_acknowledged"] and "not acknowledged",
        fields["refunded"] and f"{fields['refund_reason']} for {fields['refunded']} of {fields['quantity']}",
        fields["held"] + fields["refunded"] > fields["quantity"] and "not taken back yet",
        fields["problem"],
    )
    purchase = {name: fields[name] for name in ("store", "order_number", "product", "quantity")}
    return PurchaseRow(iso_time(fields["at"]), purchase, fields["state"], "; ".join(filter(None, remarks)))


def _penalties(conduct: StoredObject) -> Iterator[PenaltyRow]:
    for name in ("ban", "mute"):
        if penalty := conduct.fields.get(name):
            until = penalty["until"]
            yield PenaltyRow(
                penalty=name,
                is_active=until is None or time.time() < until,
                until=None if until is None else iso_time(until),
                because=penalty["because"],
                by=penalty["by"],
            )


def _identities(record: StoredObject) -> Iterator[IdentityRow]:
    from connserver.parts.accounts.kinds import identity_id

    for identity in record.fields.get("identities", ()):
        provider, _, subject = identity.partition(" ")
        at = record.fields.get("links", {}).get(identity_id(identity), {}).get("at")
        yield IdentityRow(provider, subject, iso_time(at) if at else None)


def _avatars(admin: Admin, player: User) -> Iterator[AvatarRow]:
    for world in sorted({row.world for row in admin.call(ListZones(group=player.group)).maps}):
        from connserver.world.world import avatar_id

        with suppress(NotFound):  # the player has never joined this world
            avatar = read_object(admin, avatar_id(world, parse_oid(player.oid)))
            yield AvatarRow(world, avatar.oid, avatar.fields.get("zone", ""))
