"""`cs-cluster user limit`: shows or changes the limit on online players."""

from __future__ import annotations

import click

from connserver.admin.players.player_limit import limit_players, occupancy
from connserver.cli.find import admin
from connserver.cli.output import echo, json_option, print_json
from connserver.cli.screen import as_typed
from connserver.cluster.admin_api.players import LARGEST_PLAYER_LIMIT
from connserver.util.quantities import counted


def _parse_limit(context: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    if text.lower() == "off":
        return 0
    try:
        limit = int(text.replace(",", ""))
    except ValueError:
        limit = 0
    if not 1 <= limit <= LARGEST_PLAYER_LIMIT:
        raise click.BadParameter(f"give a number from 1 to {LARGEST_PLAYER_LIMIT}, or `off` for no limit")
    return limit


@click.command("limit")
@click.argument("limit", metavar="[COUNT|off]", required=False, callback=_parse_limit)
@json_option
@click.pass_context
def limit_command(context: click.Context, limit: int | None, as_json: bool) -> None:
    """Show or change the limit on online players.

    Further players wait in line. Users with the role `staff` and players who reconnect skip it. A change
    takes effect within seconds, and disconnects nobody.

    \b
    Examples:
      cs-cluster user limit 500
      cs-cluster user limit off
    """
    with admin(context) as cluster:
        if limit is not None:
            limit_players(cluster, limit)
            if not as_json:  # now, because counting fails while a group is down
                echo(_describe(limit))
        game = occupancy(cluster)
    if as_json:
        print_json(game)
        return
    if limit is None:
        echo(_describe(game.limit))
    echo(f"{counted(game.players, 'player')} online, {game.waiting:,} waiting.")
    if game.is_held and limit != 0:  # `off` may not have reached all groups yet
        echo(
            as_typed(
                "A restore keeps the game closed to all but staff. `cs-cluster user limit off` opens it."
            )
        )


def _describe(limit: int) -> str:
    return f"The limit is {counted(limit, 'player')}." if limit else "There is no limit on players."
