"""`cs-cluster up`: runs the supervisor, in the foreground or (with `--detach`) in the background."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import replace
from enum import Enum, auto
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from connserver import system
from connserver.admin.host.checks.prerequisites import file_faults, full_disks, missing_name
from connserver.admin.host.checks.stored_state import unfinished_upgrade
from connserver.admin.host.database import is_running
from connserver.admin.host.detached import PipeReporter, start_detached
from connserver.admin.host.service import unit_name
from connserver.admin.host.started import remember_state_dir
from connserver.admin.host.supervision import run_supervisor
from connserver.admin.restore.first_start import pending_restore
from connserver.admin.restore.journal import is_restoring
from connserver.admin.restore.switch import await_restore, clear_abandoned_staging, settle_before_start
from connserver.cli.find import load
from connserver.cli.host.copies import announce_copy
from connserver.cli.host.deletions import confirm_start, confirm_takeover, yes_option
from connserver.cli.host.moments import leave_out_option, moment_options, refuse_empty
from connserver.cli.host.reporters import NOTIFY_SOCKET, ServiceReporter, TerminalReporter
from connserver.cli.output import ChangingText, echo, json_option, print_json
from connserver.cli.screen import Screen, command, page_address, show_table
from connserver.cli.vocabulary import dry_run_option
from connserver.cluster.admin_api.base import to_document
from connserver.config import ClusterConfig, Locations, node_of_this_machine
from connserver.errors import ClusterError, ConfigError, ConnServerError
from connserver.protocol.records import asdict
from connserver.supervisor.interface.settings import removal_notice
from connserver.util.accounts import name_of
from connserver.util.resolver import RESOLVER

if TYPE_CHECKING:
    from connserver.admin.host.supervision import Companion, Reporter
    from connserver.admin.restore.source import Selection


class _Mode(Enum):
    """What this process is."""

    FOREGROUND = auto()
    SERVICE = auto()
    LAUNCHER = auto()
    """`up --detach`, which checks and confirms the start, and then shows the progress of its child."""
    DETACHED = auto()
    """The launcher's child, which supervises."""

    @classmethod
    def of(cls, *, detach: bool, report_fd: int | None) -> _Mode:
        """Tell the mode from the options and the environment."""
        if detach:
            return cls.LAUNCHER
        if report_fd is not None:
            return cls.DETACHED
        return cls.SERVICE if NOTIFY_SOCKET in os.environ else cls.FOREGROUND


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
    metavar="BACKUP",
    callback=refuse_empty,
    help="Restore the game data from a backup file, or a directory or rclone remote with scheduled backups.",
)
@moment_options
@leave_out_option
@dry_run_option("With --from: print what would be restored, and change nothing.")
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
    backup: str,
    at: str,
    before: str,
    cluster_id: str,
    leave_out: tuple[str, ...],
    dry_run: bool,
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
    directory or the web files are missing, they are written from the backup. To replace existing game data,
    use `cs-cluster restore`. The command asks whether production's data is for a rehearsal or a recovery,
    unless CS_RUNS_AS is `copy` or `production`.

    \b
    Examples:
      cs-cluster up cluster.toml
      cs-cluster up cluster.toml --detach
      cs-cluster up cluster.toml --node n2
      cs-cluster up cluster.toml --from game.backup
      cs-cluster up --from offsite:my-bucket/game --before update
    """
    mode = _Mode.of(detach=detach, report_fd=report_fd)
    if mode is not _Mode.LAUNCHER:
        system.hold_hangup()
    options = context.find_root().obj
    options.update(node=node or options["node"], state_dir=state_dir or options["state_dir"])
    if backup:
        from connserver.admin.restore.source import Selection

        selection = Selection(backup, at, before, cluster_id)
        cluster_file = file or options["cluster"] or "cluster.toml"
        config = _restore(
            context, cluster_file, selection, leave_out, yes=yes, dry_run=dry_run, as_json=as_json
        )
        if config is None or not _announce_restore(config, backup, as_json=as_json):
            return 0
    elif at or before or cluster_id or leave_out or dry_run:
        raise click.UsageError(
            "--at, --before, --leave-out, --dry-run and --cluster-id need --from; to take an existing "
            "game back, use `cs-cluster restore`"
        )
    else:
        config = _load_config(context, file)
        if mode is not _Mode.DETACHED:
            clear_abandoned_staging(config)
            _check_start(config, yes=yes)
    if mode is not _Mode.DETACHED:  # a restore can have made it a copy
        announce_copy(config)
        if not options["state_dir"]:
            remember_state_dir(config)
    companion = pending_restore(config)
    match mode:
        case _Mode.FOREGROUND:
            return _supervise(context, config, partial(TerminalReporter, as_json=as_json))
        case _Mode.SERVICE:
            return _run_service(config, companion)
        case _Mode.LAUNCHER:
            return _start_in_background(config, is_restored=companion is not None, as_json=as_json)
        case _Mode.DETACHED:
            assert report_fd is not None
            return _run_detached(context, config, PipeReporter(system.import_descriptor(report_fd)))


def _restore(
    context: click.Context,
    cluster_file: str,
    selection: Selection,
    leave_out: tuple[str, ...],
    *,
    yes: bool,
    dry_run: bool,
    as_json: bool,
) -> ClusterConfig | None:
    """Load a backup into a new cluster, and return its configuration. A dry run returns None."""
    from connserver.cli.host.new_game import preview_without_settings, restore_new_game

    if dry_run and not Path(cluster_file).exists():
        plan = preview_without_settings(Path(cluster_file), selection, as_json=as_json)
    else:
        config, plan = restore_new_game(
            Path(cluster_file),
            partial(_host_config, context, cluster_file),
            selection,
            leave_out,
            check=partial(_check_start, yes=yes),
            dry_run=dry_run,
            as_json=as_json,
        )
        if not dry_run:
            return config
    if as_json:
        print_json(plan)
    return None


def _announce_restore(config: ClusterConfig, backup: str, *, as_json: bool) -> bool:
    """Say that a backup is loaded, and return whether this account can start its cluster."""
    if (owner := Locations(config).owner).uid != system.user_id():
        start = f"`systemctl start {unit_name(config)}`, or `cs-cluster up` as {name_of(owner)}"
        echo(f"{backup} is loaded. Start the cluster with {start}.", err=as_json)
        return False
    if not as_json:
        echo(f"{backup} is loaded; the cluster starts.")
    return True


def _host_config(context: click.Context, file: str | None) -> ClusterConfig:
    config = load(context, file, recalls_node=False)  # the disk may be a clone of another machine's
    RESOLVER.folder = Locations(config).names_dir
    return replace(config, local=replace(config.local, node=node_of_this_machine(config)))


def _load_config(context: click.Context, file: str | None) -> ClusterConfig:
    """Load the configuration, and settle a restore that was interrupted."""
    config = _host_config(context, file)
    if outcome := settle_before_start(config):
        echo(outcome, err=True)
    return config


def _supervise(
    context: click.Context, config: ClusterConfig, new_reporter: Callable[[ClusterConfig], Reporter]
) -> int:
    """Run the supervisor, and again after each restore that stops it."""
    while True:
        status = run_supervisor(config, new_reporter(config), pending_restore(config))
        if not is_restoring(config):
            return status
        echo(f"{config.cluster.name} is being restored, and then starts again.", err=True)
        await_restore(config)
        config = _load_config(context, str(config.file))


def _run_detached(context: click.Context, config: ClusterConfig, reporter: PipeReporter) -> int:
    try:
        return _supervise(context, config, lambda config: reporter)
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
    """Refuse a start that cannot work, print warnings, and confirm what cannot be undone."""
    if faults := file_faults(config):
        raise ConfigError(faults)
    for check in (missing_name, full_disks, unfinished_upgrade):
        if warning := check(config):
            echo(warning, err=True)
    # A service names its file for good, and must start unattended.
    confirm_takeover(config, yes=yes or NOTIFY_SOCKET in os.environ)
    if not is_running(config):
        confirm_start(config, yes=yes)


def _await_replay(config: ClusterConfig) -> None:
    from connserver.admin.ledger import await_replay, describe_counts

    for line in describe_counts(await_replay(config, ChangingText().show)):
        echo(line, err=True)


def _start_in_background(config: ClusterConfig, *, is_restored: bool, as_json: bool) -> int:
    """Show the start of a detached supervisor, and return the exit status."""
    screen = Screen(config.cluster.name, config.file, quiet=as_json)
    try:
        started = start_detached(config, screen.show)
    finally:
        screen.clear()
    if is_restored and not started.blockers.lines and not started.has_failures:
        _await_replay(config)
    if as_json:
        processes = [asdict(process) for process in started.processes]
        print_json({"processes": processes, **to_document(started.blockers)}, pretty=False)
        return int(started.has_failures)
    if not started.blockers.unloadable:  # its advice to try the game would hide the reason
        page = page_address(config, started.processes)
        show_table(started.processes, config.file, foreground=False, page=page)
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
