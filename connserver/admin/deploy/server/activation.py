"""Installs or updates the service of a single machine, and concludes a deployment on any."""

from __future__ import annotations

import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from connserver.admin.deploy.layout import SETTINGS, UNFINISHED
from connserver.admin.deploy.order import decide
from connserver.admin.deploy.server.commands import Commands
from connserver.admin.deploy.server.convergence import converge_plugins, converge_web_files
from connserver.admin.deploy.server.facts import feature_level
from connserver.admin.deploy.server.former_libraries import remember_libraries
from connserver.admin.deploy.server.game_directory import GameDirectory
from connserver.admin.deploy.server.outcome import report_outcome
from connserver.admin.deploy.server.restoring import load_backup
from connserver.admin.deploy.server.reversals import find_reversals, read_sources
from connserver.admin.deploy.server.steps import ThisMachine, service_of, start_service
from connserver.admin.deploy.update import carry_out
from connserver.admin.host.service import ACCOUNT
from connserver.cluster.feature_levels import KNOWN
from connserver.config import load_cluster
from connserver.errors import ClusterError

PROGRAM: Final = Path("/usr/local/bin/cs-cluster")


def activate(game: GameDirectory) -> bool:
    """Return whether the game has its certificate and backups. Raises an error if it was not deployed."""
    if service_of(game) is None:
        _install(game, Commands(Path(sys.executable), game.path))
        return conclude(game, is_first=True)
    machine = ThisMachine(game)
    try:
        steps = decide([machine.before.facts])
        if machine.before.facts.is_running:
            machine.mark()
        carry_out(steps, machine, print)
    finally:
        link_program(game)
    return conclude(game)


def conclude(game: GameDirectory, *, is_first: bool = False) -> bool:
    """Finish a deployment whose steps have succeeded on all machines; returns whether nothing is missing."""
    remember_libraries(game)
    game.commit()
    (game.home / UNFINISHED).unlink(missing_ok=True)
    link_program(game)
    before = None if is_first else ThisMachine(game).before
    new = Commands(Path(sys.executable), game.path)
    if feature_level(load_cluster(game.path / SETTINGS)) < KNOWN:
        try:
            new.output("upgrade", "--finish", "--yes")
        except ClusterError as error:
            problem = f"the upgrade of ConnServer is unfinished: {error}"
            if before is None or before.facts.changes_environment:
                raise ClusterError(f"the new version of the game is serving, but {problem}") from None
            print(f"Note: {problem}")
    return report_outcome(new, before.job_alerts if before else {}, is_first=is_first)


def _install(game: GameDirectory, new: Commands) -> None:
    game.switch()
    load_backup(game)
    try:
        start_service(new, ACCOUNT)
    except ClusterError:
        new.output("service", "remove", check=False)  # or systemd would keep restarting it
        raise
    allow_harm = game.manifest.allow_harm
    config = load_cluster(game.path / SETTINGS)
    kept = {} if allow_harm else find_reversals(config, read_sources(game.path), was_complete=False).kept
    for name in kept:
        print(f"Keeping the plugin {name} of the game data, because your version of it was rolled back")
    converge_plugins(new, allow_deletion=game.manifest.allow_deletion, allow_harm=allow_harm, kept=kept)
    converge_web_files(new)


def link_program(game: GameDirectory) -> None:
    """Put the service's `cs-cluster` on the PATH, unless another installation is there."""
    python = unit.python if (unit := service_of(game)) else Path(sys.executable)
    if PROGRAM.is_symlink() and (PROGRAM.readlink().is_relative_to(game.home) or not PROGRAM.exists()):
        PROGRAM.unlink()
    with suppress(OSError):
        PROGRAM.symlink_to(python.with_name(PROGRAM.name))
