"""`cs-cluster up`: runs the supervisor, in the foreground or (with `--detach`) in the background."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import click

from connserver.admin.host.database import is_running
from connserver.admin.host.prerequisites import file_faults, full_disks, other_game
from connserver.cli.find import load
from connserver.cli.host.deletions import confirm_start, yes_option
from connserver.cli.host.detached import Detached
from connserver.cli.host.from_backup import begin_from, begins_from_backup
from connserver.cli.host.reporters import PipeReporter, TerminalReporter
from connserver.cli.host.watch import run_supervisor
from connserver.cli.output import echo, json_option
from connserver.errors import ConfigError, ConnServerError
from connserver.runtime import hangup


@click.command("up")
@click.argument("file", type=click.Path(dir_okay=False), required=False)
@click.option("--node", metavar="NAME", help="Run only this node.")
@click.option("--state-dir", type=click.Path(file_okay=False), metavar="FOLDER", help="The state directory.")
@click.option("--detach", is_flag=True, help="Run in the background, and return once the cluster is ready.")
@click.option(
    "--from",
    "backup",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="BACKUP",
    help="Restore the world from this file, written by `cs-cluster backup`.",
)
@click.option("--report-fd", type=int, hidden=True)
@yes_option
@json_option
@click.pass_context
def up_command(
    context: click.Context,
    file: str | None,
    node: str | None,
    state_dir: str | None,
    detach: bool,
    backup: Path | None,
    report_fd: int | None,
    yes: bool,
    as_json: bool,
) -> int:
    """Start this host's processes, and restart any that crash.

    Shows startup progress, then a table of processes. After five crashes in a minute, a process is retried
    every 30 s, or left down if it was never ready. ^C, SIGTERM and `cs-cluster down` shut down gracefully; a
    second ^C stops without waiting for clients and plugins.

    If an edit of cluster.toml deletes data, such as a lower `history_days`, the command says how much. At a
    terminal it then asks for confirmation.

    --from needs a new cluster, whose name, nodes and partition groups may differ from the backup's. With
    several machines, use --from on one of them and start the others as usual.

    \b
    Examples:
      cs-cluster up cluster.toml
      cs-cluster up cluster.toml --detach
      cs-cluster up cluster.toml --node n2
      cs-cluster up cluster.toml --from world.backup
    """
    from connserver.config import Locations, node_of_this_machine
    from connserver.util.resolver import RESOLVER

    if not detach:
        hangup.hold()
    given = context.find_root().obj
    given.update(node=node or given["node"], state_dir=state_dir or given["state_dir"])
    config = load(context, file)
    RESOLVER.folder = Locations(config).names_dir
    config = replace(config, local=replace(config.local, node=node_of_this_machine(config)))
    if report_fd is None and (found := file_faults(config)):
        raise ConfigError(found)
    if report_fd is None and (notice := other_game(config)):
        echo(notice, err=True)
    if report_fd is None and (notice := full_disks(config)):
        echo(notice, err=True)
    if report_fd is None and not is_running(config):
        confirm_start(config, yes=yes)
    if backup is not None:
        begin_from(config, backup, quiet=as_json)
    beside = begins_from_backup(config)
    if detach:
        return Detached(config, as_json=as_json).run()
    if report_fd is None:
        if "NOTIFY_SOCKET" in os.environ:
            from connserver.cli.host.service_reporter import ServiceReporter

            return run_supervisor(config, ServiceReporter(config), beside)
        return run_supervisor(config, TerminalReporter(config, as_json=as_json), beside)
    reporter = PipeReporter(report_fd)
    try:
        return run_supervisor(config, reporter, beside)
    except ConnServerError as error:
        reporter.end(str(error))  # ignored if `end` was called before
        raise
