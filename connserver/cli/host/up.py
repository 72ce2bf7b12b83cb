"""`cs-cluster up`: runs the supervisor, in the foreground or (with `--detach`) in the background."""

from __future__ import annotations

import os
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from connserver import system
from connserver.admin.backup.restore import load_new_world, pending_restore
from connserver.admin.host.checks.prerequisites import file_faults, full_disks, other_game
from connserver.admin.host.checks.stored_state import unfinished_upgrade
from connserver.admin.host.database import is_running
from connserver.admin.host.detached import PipeReporter, start_detached
from connserver.admin.host.service import unit_name
from connserver.admin.host.supervision import run_supervisor
from connserver.cli.find import load
from connserver.cli.host.backup import extract_missing
from connserver.cli.host.copies import announce_copy
from connserver.cli.host.deletions import confirm_start, yes_option
from connserver.cli.host.reporters import NOTIFY_SOCKET, ServiceReporter, TerminalReporter
from connserver.cli.output import ChangingText, echo, json_option, print_json
from connserver.cli.screen import Screen, command, page_address, show_table
from connserver.cluster.admin_api.base import to_document
from connserver.config import ClusterConfig, Locations, node_of_this_machine
from connserver.errors import ClusterError, ConfigError, ConnServerError
from connserver.protocol.records import asdict
from connserver.supervisor.interface.settings import removal_notice
from connserver.util.accounts import name_of
from connserver.util.resolver import RESOLVER

if TYPE_CHECKING:
    from connserver.admin.host.supervision import Companion


@click.command("up")
@click.argument("file", type=click.Path(dir_okay=False), required=False)
@click.option("--node", metavar="NAME", help="Run only this node.")
@click.option(
    "--state-dir",
    type=click.Path(file_okay=False, readable=False),
    metavar="FOLDER",
    help="The state directory.",
)
@click.option("--detach", is_flag=True, help="Run in the background, and return once the cluster is ready.")
@click.option(
    "--from",
    "backup",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="BACKUP",
    help="Restore the game data from this file, written by `cs-cluster backup`.",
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
    several machines, use --from on one of them and start the others as usual. If cluster.toml, a plugin's
    directory or the web files are missing, they are written from the backup.

    \b
    Examples:
      cs-cluster up cluster.toml
      cs-cluster up cluster.toml --detach
      cs-cluster up cluster.toml --node n2
      cs-cluster up cluster.toml --from game.backup
    """
    if not detach:
        system.hold_hangup()
    options = context.find_root().obj
    options.update(node=node or options["node"], state_dir=state_dir or options["state_dir"])
    if backup is not None:
        extract_missing(context, backup, file, adapt=True, quiet=as_json)
    config = load(context, file, recalls_node=False)  # the disk may be a clone of another machine's
    RESOLVER.folder = Locations(config).names_dir
    config = replace(config, local=replace(config.local, node=node_of_this_machine(config)))
    if report_fd is None:  # otherwise the `up --detach` that started this process has done it
        _check_start(config, yes=yes)
    if backup is not None:
        is_loaded = load_new_world(config, backup, ChangingText().show, partial(echo, err=True))
        if (owner := Locations(config).owner).uid != system.user_id():
            start = f"`systemctl start {unit_name(config)}`, or `cs-cluster up` as {name_of(owner)}"
            echo(f"{backup.absolute()} is loaded. Start the cluster with {start}.", err=as_json)
            return 0
        if is_loaded and not as_json:
            echo(f"{backup.absolute()} is loaded; the cluster starts.")
    if report_fd is None:  # a restore can have made it a copy
        announce_copy(config, yes=yes, needs_answer=backup is not None and not Path(backup).is_file())
    companion = pending_restore(config)
    if detach:
        return _start_in_background(config, as_json=as_json)
    if report_fd is None:
        if NOTIFY_SOCKET in os.environ:
            return _run_service(config, companion)
        return run_supervisor(config, TerminalReporter(config, as_json=as_json), companion)
    reporter = PipeReporter(system.import_descriptor(report_fd))
    try:
        return run_supervisor(config, reporter, companion)
    except ConnServerError as error:
        reporter.end(str(error))  # ignored if `end` was called before
        raise


def _run_service(config: ClusterConfig, companion: Companion | None) -> int:
    """A removed node exits with status 0, because systemd would restart it for ever after a failure."""
    reporter = ServiceReporter(config)
    try:
        return run_supervisor(config, reporter, companion)
    except ClusterError:
        if not (notice := removal_notice(config)):
            raise
        reporter.retire(notice)
        return 0


def _check_start(config: ClusterConfig, *, yes: bool) -> None:
    """Refuse a start that cannot work, print warnings, and confirm any deletion of data."""
    if faults := file_faults(config):
        raise ConfigError(faults)
    for check in (other_game, full_disks, unfinished_upgrade):
        if warning := check(config):
            echo(warning, err=True)
    if not is_running(config):
        confirm_start(config, yes=yes)


def _start_in_background(config: ClusterConfig, *, as_json: bool) -> int:
    """Show the start of a detached supervisor, and return the exit status."""
    screen = Screen(config.cluster.name, config.file, quiet=as_json)
    try:
        started = start_detached(config, screen.show)
    finally:
        screen.clear()
    if as_json:
        processes = [asdict(process) for process in started.processes]
        print_json({"processes": processes, **to_document(started.blockers)}, pretty=False)
        return int(started.has_failures)
    show_table(started.processes, config.file, foreground=False, page=page_address(config, started.processes))
    for line in started.blockers.lines:
        echo(line)
    if not started.blockers.lines:
        from connserver.cli.plugins import print_pending_reloads

        print_pending_reloads(config, command("plugin reload", config.file))
    if started.blockers.refused:
        echo("The processes keep running, and connect as soon as that is fixed.")
    elif started.blockers.unloadable:
        echo("The processes keep running, and try again every few seconds.")
    return int(started.has_failures)
