"""`cs-cluster deploy`: takes the game to a server, and updates it there."""

from __future__ import annotations

from pathlib import Path

import click

from connserver.cli.confirmation import confirm
from connserver.cli.output import TerminalProgress, echo


@click.command("deploy")
@click.argument("destination", metavar="USER@HOST")
@click.argument("ssh_options", nargs=-1, metavar="[-- SSH OPTIONS]")
@click.option(
    "--from",
    "backup",
    type=click.Path(dir_okay=False, exists=True, path_type=Path),
    metavar="BACKUP",
    help="Restore the game data from this file, on a server that has none.",
)
@click.option("--force", is_flag=True, help="Replace a cluster.toml that was edited on the server.")
@click.option("--allow-deletion", is_flag=True, help="Accept settings and plugins that delete game data.")
@click.option("--allow-harm", is_flag=True, help="Accept plugins that harm live data; see `plugin check`.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--print", "only_print", is_flag=True, help="Dry run: print the plan without carrying it out.")
@click.pass_context
def deploy_command(
    context: click.Context,
    destination: str,
    ssh_options: tuple[str, ...],
    backup: Path | None,
    force: bool,
    allow_deletion: bool,
    allow_harm: bool,
    yes: bool,
    only_print: bool,
) -> int:
    """Deploy the game to a Debian or Ubuntu server over SSH.

    The first deployment installs this version of ConnServer and the game's libraries, runs `check
    --production`, and starts the game as a systemd service. HTTPS and backups follow from [https] and
    [backup] in cluster.toml. USER is root, or can use sudo without a password.

    Later deployments update what has changed while players stay logged in. If a step fails, the previous
    version keeps serving. The server's game data and secrets are never replaced. The command can be
    interrupted and repeated.

    \b
    Examples:
      cs-cluster deploy root@play.example.com
      cs-cluster deploy admin@203.0.113.7 -- -i server.pem -p 2222
      cs-cluster deploy root@play.example.com --from game.backup
    """
    from connserver.admin.deploy.plan import describe_plan, plan_deployment
    from connserver.admin.deploy.ssh import Server
    from connserver.admin.deploy.upload import activate, describe_update, prepare, stops_game
    from connserver.config.load import load_for_other_host

    if ssh_options and not ssh_options[0].startswith("-"):
        raise click.UsageError("specify one server; options for ssh follow after --")
    config = load_for_other_host(Path(context.find_root().obj["cluster"] or "cluster.toml"))
    server = Server(destination, ssh_options)
    with TerminalProgress() as progress:
        plan = plan_deployment(config, server, backup, force=force, show=progress.show)
        echo(f"To deploy {config.cluster.name} to {destination} ({plan.server.system}):")
        for step in describe_plan(plan):
            echo(f"  - {step}")
        if only_print:
            return 0
        confirm("Deploy now?", yes=yes)
        prepared = [prepare(plan, server, progress, allow_deletion=allow_deletion, allow_harm=allow_harm)]
        for step in describe_update(prepared):
            echo(f"  - {step}")
        if stops_game(prepared):
            confirm("Stop the game for this update?", yes=yes)
        return 0 if activate(prepared, progress) else 1
