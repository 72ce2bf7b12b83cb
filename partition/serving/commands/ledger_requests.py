"""Answers operators' requests about the ledger."""

from __future__ import annotations

import json
from typing import Final
from urllib.parse import quote_plus

from connserver.cluster.admin_api import ledger, objects, players
from connserver.cluster.admin_api.base import Request
from connserver.cluster.messages import Image
from connserver.errors import TRY_AGAIN, Retryable
from connserver.protocol.ids import format_oid, named_id, parse_oid, partition_of
from partition.features.ledger.entries import KINDS, OPEN, SETTLED, Entry, entries_in
from partition.features.ledger.replay import Replay
from partition.group import Group
from partition.objects.schema.kinds import USER

EXAMINED_ENTRIES: Final = 256
EXAMINED_SETTLED: Final = 2_048
"""A page of a search takes a few milliseconds. Settled entries have no request to decompress."""
CHANGES_GAME_DATA: Final = (
    ledger.AssignPayment,
    objects.BeginUndo,
    objects.CallMethod,
    objects.CallMethodIfExists,
    objects.DeleteObject,
    objects.PutObject,
    players.ChangeRoles,
    players.EraseUser,
)


def refuse_during_replay(request: Request[object], group: Group) -> None:
    """Keep an operator from deciding on the backup's state.

    A pending entry would overwrite a new ban, and a new role would be recorded together with revoked ones.
    """
    if not isinstance(request, CHANGES_GAME_DATA):
        return
    if isinstance(request, players.ChangeRoles) and not request.add and not request.remove:
        return  # it only reads the roles
    if group.core.ledger.is_replaying:
        raise Retryable(f"the ledger is being applied after a restore; nothing was changed: {TRY_AGAIN}")


def _list_entries(request: ledger.ListLedger, group: Group, now: float) -> ledger.LedgerPage:
    """A cursor is an index into KINDS, followed by the last id that was examined."""
    index = min(int(request.after[:1] or 0), len(KINDS) - 1)
    after = parse_oid(request.after[1:]) if request.after[1:] else -1
    count = EXAMINED_ENTRIES if request.search and KINDS[index] != SETTLED else EXAMINED_SETTLED
    images = _candidates(request, group, KINDS[index], after, count)
    rows = []
    for oid, entry in entries_in(images):
        if _matches(request, entry):
            rows.append(entry.describe(oid))
        if len(rows) == request.limit:
            return ledger.LedgerPage(rows, next=f"{index}{format_oid(oid)}")
    if len(images) == count:
        return ledger.LedgerPage(rows, next=f"{index}{format_oid(images[-1].oid)}")
    return ledger.LedgerPage(rows, next=str(index + 1) if index + 1 < len(KINDS) else "")


def _candidates(request: ledger.ListLedger, group: Group, kind: str, after: int, count: int) -> list[Image]:
    if not request.user:
        return group.store.page(kind, after, count)
    oids = group.store.ids_in(kind, partition_of(named_id(USER, request.user)))
    later = [oid for oid in oids if oid > after]
    return list(filter(None, map(group.store.image, later[:count])))


def _matches(request: ledger.ListLedger, entry: Entry) -> bool:
    if entry.state == "erased" or not request.since <= entry.at <= request.until:
        return False
    if request.user and entry.target != named_id(USER, request.user):
        return False
    text = request.search.lower()
    if text in entry.reference.lower() or text in map(str.lower, entry.players):
        return True
    # The number on a buyer's invoice is often not the key, but another field of the request.
    if not entry.is_payment or not entry.packed:
        return False
    webhook = entry.details().webhook
    if webhook is None:
        return False
    sent = f"{webhook.target} {webhook.body.decode(errors='replace')}".lower()
    in_json = json.dumps(request.search)[1:-1]
    in_form = quote_plus(request.search)
    spellings = (text, in_json, in_form)
    return any(spelling.lower() in sent for spelling in spellings)


def _assign(request: ledger.AssignPayment, group: Group, now: float) -> ledger.LedgerRow:
    oid = parse_oid(request.oid)
    with group.event(now):
        return group.applying.assign(oid, request.user).describe(oid)


def _get_status(request: ledger.GetReplayStatus, group: Group, now: float) -> ledger.ReplayStatus:
    progress = group.replayer.progress or Replay(total=0)
    result = group.replayer.result
    maintenance = group.stops.maintenance
    opened = () if progress.total else group.store.images(OPEN)  # during a replay, there can be very many
    return ledger.ReplayStatus(
        total=progress.total,
        done=progress.done,
        unapplied=group.store.count(OPEN),
        is_enabled=True,
        waiting=sum(entry.is_payment for _, entry in entries_in(opened)),
        delivered=result.delivered,
        uncompared=result.uncompared,
        is_closed=bool(group.core.hold.closure or (maintenance and maintenance.closure)),
    )


HANDLERS: Final = (
    ledger.ListLedger.handled_by(_list_entries),
    ledger.AssignPayment.handled_by(_assign),
    ledger.GetReplayStatus.handled_by(_get_status),
)
