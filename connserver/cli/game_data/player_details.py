"""`cs-cluster user show`: prints what support staff need to know about one player."""

from __future__ import annotations

import json
from collections.abc import Iterator

import click

from connserver.admin.objects import get_object
from connserver.admin.players.details import PenaltyRow, PlayerDetails, list_payments, show_user
from connserver.cli.find import admin
from connserver.cli.game_data.history import print_changes
from connserver.cli.game_data.past import past_admin, past_options
from connserver.cli.game_data.time_options import readable_time
from connserver.cli.game_data.user_argument import choose_user, login_option
from connserver.cli.host.backup_source import Selection
from connserver.cli.output import echo, json_option, on_one_line, print_json
from connserver.cluster.admin_api.base import json_default, to_document
from connserver.errors import ConnServerError, NotFound


@click.command("show")
@click.argument("user", metavar="NAME")
@login_option
@past_options
@json_option
@click.pass_context
def show_command(context: click.Context, /, user: str, is_login: bool, as_json: bool, **past: str) -> None:
    """Show a player's names, bans, mutes, linked identities, avatars and payments.

    The payments of `Purchases` are listed for as long as the player exists, and others only for the
    `history_days` under [storage]. The last ten distinct refusals of receipts are listed for 30 days, as in
    the console.

    With --at, --before or --from, it reads the backups instead, and also prints the player's objects.

    \b
    Examples:
      cs-cluster user show alice
      cs-cluster user show alice --at "yesterday 18:30"
    """
    if any(selection := Selection(**past)):
        _show_past(context, selection, user, is_login=is_login, as_json=as_json)
        return
    with admin(context) as cluster:
        details = show_user(cluster, choose_user(cluster, user, is_login=is_login))
        if not as_json:
            for title, text in _describe(details):
                echo(f"{title:<14}{on_one_line(text)}")
        try:
            payments = list_payments(cluster, details.player.user)
        except ConnServerError as error:  # the rest is useful while PostgreSQL is down
            payments = None
            echo(f"payments are not listed: {error}", err=True)
    if as_json:
        print_json({**to_document(details), "payments": payments})
    elif payments is not None and not payments.is_recorded:
        echo(
            "`cs-cluster ledger list` has the payments; for their effects, set [storage] history_days",
            err=True,
        )
    elif payments is not None and payments.changes:
        echo("\nThe latest payments:" if payments.more else "\nPayments:")
        print_changes(payments.changes)


def _show_past(
    context: click.Context, selection: Selection, user: str, *, is_login: bool, as_json: bool
) -> None:
    with past_admin(context, selection, quiet=as_json) as past:
        try:
            details = show_user(past, choose_user(past, user, is_login=is_login))
        except NotFound:
            raise NotFound(
                f"there was no user {user} at that moment; try the login name, or another moment"
            ) from None
        objects = {stored.oid: stored for stored in past.objects_of(details.player.user)}
        objects |= {avatar.oid: get_object(past, avatar.oid) for avatar in details.avatars}
    if as_json:
        print_json({**to_document(details), "route": None, "payments": None, "objects": [*objects.values()]})
        return
    for title, text in _describe(details):
        if title not in ("client", "served by"):  # nobody is connected to a backup
            echo(f"{title:<14}{on_one_line(text)}")
    echo("\nObjects:")
    for stored in objects.values():
        print_json(stored, pretty=False)


def _describe(details: PlayerDetails) -> Iterator[tuple[str, str]]:
    player = details.player
    yield "login name", player.user
    yield "account name", player.account or "none"
    yield "display name", player.display_name or "none"
    if details.name_conflicts:
        yield (
            "warning",
            f"other players also go by the name {player.user}: {', '.join(details.name_conflicts)}",
        )
    yield "object", player.oid
    yield "client", "connected" if player.connected else "away"
    route = details.route
    yield "served by", f"group {route.group} on {route.node or 'no known node'}, partition {route.partition}"
    for gateway in route.gateways or ():
        yield "gateway", f"{gateway.endpoint} on {gateway.node}"
    yield "roles", ", ".join(player.roles) or "none"
    if details.problem:
        yield "warning", f"penalties, identities and purchases cannot be read: {details.problem}"
        return
    for name in ("ban", "mute"):
        penalties = [_describe_penalty(row) for row in details.penalties if row.penalty == name]
        yield name, "; ".join(penalties) or "none"
    for identity in details.identities:
        since = f", linked {readable_time(identity.linked_at)}" if identity.linked_at else ""
        yield "identity", f"{identity.provider} {identity.subject}{since}"
    for avatar in details.avatars:
        yield "avatar", f"{avatar.oid} in {avatar.zone or f'{avatar.world}, offline'}"
    if details.has_paid:
        yield "has paid", "yes"
    for row in (*details.purchases, *details.refusals):
        purchase = json.dumps(row.purchase, ensure_ascii=False, default=json_default)
        remarks = f" ({row.remarks})" if row.remarks else ""
        yield "purchase", f"{readable_time(row.at)} {purchase} {row.state}{remarks}"


def _describe_penalty(row: PenaltyRow) -> str:
    end = f"{'until' if row.is_active else 'ended'} {readable_time(row.until)}" if row.until else "permanent"
    return f"{end}, by {row.by}" + (f": {row.because}" if row.because else "")
