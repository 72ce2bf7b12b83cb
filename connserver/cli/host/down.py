"""`cs-cluster down`: stops the supervisor of this host, and waits for its exit."""

from __future__ import annotations

import click

from connserver.cli.find import admin
from connserver.cli.output import echo, json_option, print_json


@click.command("down")
@click.argument("file", type=click.Path(dir_okay=False), required=False)
@click.option(
    "--allow-harm", is_flag=True, help="Stop even if that ends the last complete copy of the game data."
)
@json_option
@click.pass_context
def down_command(context: click.Context, file: str | None, allow_harm: bool, as_json: bool) -> None:
    """Shut down this host's processes gracefully: gateways, workers, gossip processes, then PostgreSQL.

    Other hosts in the cluster keep running. The command also succeeds if nothing is running. It warns if the
    latest changes did not reach PostgreSQL or the backups, and refuses if the game data exists only in
    memory.

    \b
    Examples:
      cs-cluster down
      cs-cluster down cluster.toml
    """
    from msgspec.structs import replace

    from connserver.admin.host.down import stop_host

    with admin(context, file, lazy=True) as cluster:
        result = stop_host(cluster, allow_harm, say=lambda line: echo(line, err=True))
    if as_json:
        print_json(replace(result, archive_errors=()))
        return
    echo(
        f"{result.cluster} has stopped."
        if result.stopped
        else f"{result.cluster} is not running on this host."
    )
    if result.not_archived:
        why = "; ".join(result.archive_errors)
        echo(
            "Warning: PostgreSQL lacks the latest changes of groups "
            f"{', '.join(map(str, result.not_archived))}{f' ({why})' if why else ''}. They are in the nodes' "
            "write-ahead logs, and will be archived after the next start with a working database. Do not "
            "move the game data or delete state directories until then.",
            err=True,
        )
    if result.not_backed_up:
        echo(
            f"Warning: the backups lack the latest changes ({result.not_backed_up}). Before you give up this "
            "server, start the game again, and check the backups in `cs-cluster status`.",
            err=True,
        )
