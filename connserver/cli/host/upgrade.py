"""`cs-cluster upgrade`: restarts this host with this version of ConnServer, while the cluster serves.

Processes import modules also after their start, so the files of a running version must not change. Each
version has a folder of its own, and the one before stays, to go back.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from connserver.admin.client import Admin
from connserver.cli.check import examine
from connserver.cli.find import load
from connserver.cli.host.apply import on_this_host, refuse_full_stop
from connserver.cli.host.backup import postgresql
from connserver.cli.host.down import stop
from connserver.cli.host.service import install, system_unit, user_unit
from connserver.cli.output import echo, json_option, print_json
from connserver.cli.waiting import confirm
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.release import release
from connserver.config.differences import listed
from connserver.errors import ClusterError
from connserver.storage.lock import LOCK_FILE, holder, is_locked

if TYPE_CHECKING:
    import psutil

    from connserver.cli.host.rolling import Rollout
    from connserver.config import ClusterConfig

PROGRAM_VARIABLES: Final = frozenset({"PYTHONHOME", "PYTHONPATH", "VIRTUAL_ENV", "CONNSERVER_CALLED_AS"})
"""Environment variables that belong to one installation of ConnServer."""


@click.command("upgrade")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--print", "only_print", is_flag=True, help="Dry run: print the steps without performing them.")
@click.option(
    "--finish",
    is_flag=True,
    help="Finalise the upgrade and enable this version's new features. Rollback is impossible afterwards.",
)
@json_option
@click.pass_context
def upgrade_command(context: click.Context, yes: bool, only_print: bool, finish: bool, as_json: bool) -> None:
    """Perform a rolling upgrade of the running cluster to this version of ConnServer.

    Install the new version in a separate directory and run its `cs-cluster upgrade` on one machine at a time.
    The other machines keep serving, and players stay logged in. If this machine holds a majority of a group's
    replicas, as in a single-node cluster, players see a pause of a few seconds. The processes keep the
    environment variables that `cs-cluster up` gave them.

    The two versions can run side by side. To roll back, run the previous version's `cs-cluster upgrade` in
    the same way. New features are enabled by --finish, which is rejected while any node or gateway still runs
    an older version.

    \b
    Examples:
      /opt/connserver-0.2/bin/cs-cluster upgrade --print
      /opt/connserver-0.2/bin/cs-cluster upgrade
      /opt/connserver-0.2/bin/cs-cluster upgrade --finish
    """
    from connserver.cli.host.rolling import NO_ANSWER, Rollout
    from connserver.config import Locations
    from connserver.config.differences import differences
    from connserver.storage.account import own_account
    from connserver.supervisor.node_settings import read_settings

    given = load(context)
    locations = Locations(given)
    with Admin(given, locations):  # ClusterError if the cluster does not run on this host
        running = read_settings(locations.cluster_dir)
    config = on_this_host(given, next(iter(running.values())))
    rollout = Rollout(config, locations, say=(lambda text: None) if as_json else echo)
    status = rollout.status()
    if status is None:
        raise ClusterError(NO_ANSWER)
    if status["level"] > KNOWN:
        raise ClusterError(
            f"version {release()} is too old for this cluster: the upgrade to a later one was finished"
        )
    members = {row["name"] for row in status["nodes"]}
    # A supervisor of release 4ef248e keeps listing a node that was removed from this machine.
    running = {node: settings for node, settings in running.items() if node in members}
    before = {row["version"] for row in status["nodes"] if row["name"] in running}
    supervisor = holder(locations.cluster_dir / LOCK_FILE)
    nodes = [*running] if before != {release()} or not is_this_program(supervisor) else []
    if nodes and not finish:
        notes = examine(given)
        for old in running.values():
            if config.digest != old.digest:  # the other nodes would refuse this one
                refuse_full_stop(differences(old, config))
        begin = restarting(config, supervisor)
        if not as_json:
            echo(plan(status, nodes, sorted(before), supervisor))
        for note in notes:
            echo(note, err=True)
        if not only_print:
            confirm("Upgrade this host now?", yes=yes)
            if not config.storage.dsn:
                postgresql(own_account(), locations.storage_dir)  # fetches it while the one before serves
            replace(rollout, status, nodes, begin, way_back(config, supervisor, locations.cluster_dir))
            status = rollout.status() or status
    elif not only_print:
        for node in running:
            rollout.complete(node)
    if finish and not only_print:
        with Admin(config, locations) as cluster:
            status = {**status, "level": cluster.ask("upgrade.finish")["level"]}
    others = other_versions(status)
    if as_json:
        upgraded = [] if finish or only_print else nodes
        print_json({"version": release(), "upgraded": upgraded, "others": others, "level": status["level"]})
    elif not (nodes and only_print):
        echo(next_step(others, status["level"]))


def is_this_program(supervisor: psutil.Process) -> bool:
    """Whether the supervisor runs the program in this folder."""
    return Path(supervisor.cmdline()[0]).parent == Path(sys.executable).parent


def restarting(config: ClusterConfig, supervisor: psutil.Process) -> Callable[[], None]:
    """A function that restarts this host's processes with this version, as they were started before.

    ClusterError if only the owner can do that.
    """
    for unit, account in ((system_unit(config), supervisor.username()), (user_unit(config), None)):
        if "NOTIFY_SOCKET" in supervisor.environ() and unit.exists():
            if account and os.geteuid():
                raise ClusterError(f"run this as root, because {unit} runs the cluster")
            return partial(_restart_service, config, account)
    if "--report-fd" not in supervisor.cmdline():
        raise ClusterError(
            f"the supervisor of this host (pid {supervisor.pid}) was not started by `up --detach` or as a "
            f"service of `cs-cluster service`, so only you can replace it: start version {release()} in its "
            "terminal, container or service manager, on one machine after the other. Then run this command "
            "again: it waits until all is complete, and says what is next"
        )
    if os.geteuid() != supervisor.uids().effective:
        raise ClusterError(f"run this as {supervisor.username()}, who has started the cluster")
    return partial(_restart_detached, config, supervisor)


def _restart_service(config: ClusterConfig, account: str | None) -> None:
    with redirect_stdout(sys.stderr):
        install(config, account)


def _restart_detached(config: ClusterConfig, supervisor: psutil.Process) -> None:
    from connserver.cli.host.detached import Detached

    directory = Path(supervisor.cwd())  # its variables may have relative paths
    environment = upgraded_environment(supervisor.environ(), os.environ, directory)
    stop(supervisor)
    kept_directory = directory if directory.is_dir() else None
    Detached(config, quiet=True, environment=environment, directory=kept_directory).run()


def upgraded_environment(
    running: Mapping[str, str], shell: Mapping[str, str], directory: Path
) -> dict[str, str]:
    """The variables for the new supervisor: those of the `running` one, and those that only this `shell` has.

    Variables that select the program come from the shell, so that the previous version does not start again.
    `directory`: the working directory of the running supervisor.
    """
    kept = {name: value for name, value in running.items() if name not in PROGRAM_VARIABLES}
    libraries = [
        entry
        for entry in running.get("PYTHONPATH", "").split(os.pathsep)
        if entry and not (directory / entry / "connserver" / "__init__.py").exists()
    ]
    own = [str(Path(entry).absolute()) for entry in shell.get("PYTHONPATH", "").split(os.pathsep) if entry]
    if entries := dict.fromkeys((*own, *libraries)):
        kept["PYTHONPATH"] = os.pathsep.join(entries)
    return {**shell, **kept}


def way_back(config: ClusterConfig, supervisor: psutil.Process, folder: Path) -> Callable[[], str]:
    """A function that returns the command which starts the version before again."""
    program = Path(supervisor.cmdline()[0]).with_name("cs-cluster")
    words = [str(program), "--cluster", str(config.file), "--state-dir", str(config.local.state_dir)]
    command = shlex.join(words + (["--node", config.local.node] if config.local.node else []))
    return lambda: f"{command} {'upgrade' if is_locked(folder / LOCK_FILE) else 'up --detach'}"


def replace(
    rollout: Rollout,
    status: Mapping[str, Any],
    nodes: Sequence[str],
    begin: Callable[[], None],
    back: Callable[[], str],
) -> None:
    """Call `begin`, which restarts these nodes together, and wait until they are complete again. The others
    serve their groups meanwhile, if they can. ClusterError that says how to go `back`."""
    steps = begin
    if serves_without(status, nodes):
        for node in reversed(nodes):
            steps = partial(rollout.replace, node, steps, f"version {release()}")
    try:
        steps()
        for node in nodes:
            rollout.wait(status, node)
    except ClusterError as error:
        raise ClusterError(
            f"{error}. See `cs-cluster logs`. To go back to the version before, run `{back()}`"
        ) from None


# --- what `status` says; pure ----------------------------------------------------------------------------


def serves_without(status: Mapping[str, Any], nodes: Sequence[str]) -> bool:
    """Whether all groups have a majority without these nodes."""
    return all(
        2 * len({*nodes}.intersection(row["replicas"])) < len(row["replicas"]) for row in status["groups"]
    )


def plan(
    status: Mapping[str, Any], nodes: Sequence[str], before: Sequence[str], supervisor: psutil.Process
) -> str:
    """What an upgrade of these nodes does."""
    versions = " and ".join(each or "an earlier version" for each in before)
    text = f"This host runs version {versions}, and gets {release()}. This restarts {listed(nodes)}"
    if serves_without(status, nodes):
        text += ", and other machines serve meanwhile. Players stay logged in."
    else:
        text += ". Players wait for some seconds, and stay logged in."
    if is_this_program(supervisor):
        text += (
            f"\nWarning: {release()} was installed over the running version, in {sys.prefix}. Processes that "
            "need a further module of that version can fail until they restart, and there is no way back. "
            "Install the next version into a folder of its own."
        )
    return text


def other_versions(status: Mapping[str, Any]) -> dict[str, str]:
    """The nodes that do not run this version, and gateways from other machines: name → version."""
    found = {row["name"]: row.get("version", "") for row in status["nodes"]}
    others = {name: version for name, version in found.items() if version != release()}
    for row in status["gateways"]:
        if row["node"] not in others and row.get("version") != release():
            others[row["name"]] = row.get("version", "")
    return others


def next_step(others: Mapping[str, str], level: int) -> str:
    """What the owner does next."""
    if others:
        rows = [f"{name} ({version or 'unknown'})" for name, version in others.items()]
        return (
            f"{listed(rows)} {'has' if len(rows) == 1 else 'have'} another version. Next: run `cs-cluster "
            f"upgrade` of version {release()} on the machine of {next(iter(others))}."
        )
    done = f"All nodes and gateways run version {release()}"
    if level < KNOWN:
        return (
            f"{done}. You can still go back. To begin what is new in it, run `cs-cluster upgrade --finish`."
        )
    return f"{done}, and use all that is new in it."
