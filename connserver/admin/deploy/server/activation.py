"""Moves the service to a prepared upload, or back to the previous version if any step fails."""

from __future__ import annotations

import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from connserver.admin.deploy.layout import BACKUP, SETTINGS, UPGRADE_BACKUP
from connserver.admin.deploy.server.commands import Commands
from connserver.admin.deploy.server.convergence import converge_game, converge_settings
from connserver.admin.deploy.server.game_directory import GameDirectory
from connserver.admin.deploy.server.outcome import (
    certificate_check,
    has_certificate,
    job_alerts,
    report_outcome,
)
from connserver.admin.host.database import is_running
from connserver.admin.host.secret_access import hand_over_secrets
from connserver.admin.host.service import ACCOUNT, prepare_account, system_unit, unit_name
from connserver.admin.plugins.consent import ALLOW_HARM
from connserver.config import Locations, load_cluster
from connserver.config.load import load_for_other_host
from connserver.config.service_unit import ServiceUnit, read_unit
from connserver.errors import ClusterError, ConnServerError

PROGRAM: Final = Path("/usr/local/bin/cs-cluster")
JOURNAL_LINES: Final = 12


def activate(game: GameDirectory) -> bool:
    """Return whether the game has its certificate and backups. Raises an error if it was not deployed."""
    new = Commands(Path(sys.executable), game.path)
    unit = read_unit(system_unit(load_for_other_host(game.staged / SETTINGS)))
    alerts_before = job_alerts(new) if unit else {}
    if unit is None:
        _install(game, new)
    else:
        _update(game, new, unit)
    game.commit()
    _link_program(game.home, new.python)
    new.output("upgrade", "--finish", "--yes")
    return report_outcome(new, alerts_before, is_first=unit is None)


def _install(game: GameDirectory, new: Commands) -> None:
    game.switch()
    if (backup := game.upload / BACKUP).exists():
        print("Restoring the backup")
        prepare_account(load_cluster(game.path / SETTINGS), ACCOUNT)
        # An interrupted restore can be continued only from the same path.
        new.output("up", "--from", backup.replace(game.home / BACKUP), "--yes")
    try:
        start_service(new, ACCOUNT)
    except ClusterError:
        new.output("service", "remove", check=False)  # or systemd would keep restarting it
        raise
    converge_game(new, allow_deletion=game.manifest.allow_deletion, allow_harm=game.manifest.allow_harm)
    (game.home / BACKUP).unlink(missing_ok=True)


def _update(game: GameDirectory, new: Commands, unit: ServiceUnit) -> None:
    old = Commands(unit.python, game.path)
    had_certificate = has_certificate(old)
    if new != old and _is_running(new):
        print(f"Taking a backup, {game.home / UPGRADE_BACKUP}")
        old.output("backup", game.home / UPGRADE_BACKUP)
    try:
        _upgrade(new, is_needed=new != old)
        game.switch()
        config = load_cluster(game.path / SETTINGS)
        hand_over_secrets(config, Locations(config).owner, print)
        require_certificate = certificate_check(config, is_required=had_certificate)
        _ensure_service(new, unit.account)
        converge_settings(new)
        require_certificate()  # before the plugins, whose migrations cannot be undone
        converge_game(new, allow_deletion=game.manifest.allow_deletion, allow_harm=game.manifest.allow_harm)
    except (ConnServerError, OSError) as error:
        print(f"Failed: {error}\nReturning to the previous version")
        try:
            _roll_back(game, old, new, unit.account)
        except (ConnServerError, OSError) as second:
            raise ClusterError(
                f"the previous version could not be restored completely: {second}. See `cs-cluster status` "
                "on the server, and deploy a corrected version"
            ) from None
        raise ClusterError(f"{error}. The previous version is serving") from None


def _roll_back(game: GameDirectory, old: Commands, new: Commands, account: str) -> None:
    """Restore the previous version, unless that does harm which the deployment did not allow."""
    game.restore()
    if new != old and _is_running(new):
        # The new plugins may not load without the new libraries, so they must go first.
        with suppress(ClusterError):
            converge_settings(new)
            converge_game(new, allow_harm=game.manifest.allow_harm)
    _upgrade(old, is_needed=new != old)
    _ensure_service(old, account)
    converge_settings(old)
    # Releases up to 0.6.0 lack the flag.
    converge_game(
        old, allow_harm=game.manifest.allow_harm and ALLOW_HARM in old.output("plugin", "reload", "--help")
    )


def _is_running(commands: Commands) -> bool:
    try:
        return is_running(load_cluster(commands.directory / SETTINGS))
    except ConnServerError:  # an invalid cluster.toml, which this deployment may be meant to repair
        return False


def _upgrade(commands: Commands, *, is_needed: bool) -> None:
    if is_needed and _is_running(commands):
        print(f"Restarting with {commands.python.parents[1]}")
        commands.run("upgrade", "--yes")


def _ensure_service(commands: Commands, account: str) -> None:
    """Start the service if it is down, and restart it if it needs another unit, as for a low port."""
    unit = system_unit(load_for_other_host(commands.directory / SETTINGS)).read_text(encoding="utf-8")
    if not _is_running(commands) or unit != commands.output(
        "service", "install", "--print", "--account", account
    ):
        start_service(commands, account)


def start_service(commands: Commands, account: str) -> None:
    print("Starting the service")
    try:
        commands.run("service", "install", "--yes", "--account", account)
    except ClusterError:
        name = unit_name(load_for_other_host(commands.directory / SETTINGS))
        with suppress(OSError):
            subprocess.run(
                ["journalctl", f"--unit={name}", f"--lines={JOURNAL_LINES}", "-qocat"], check=False
            )
        raise


def _link_program(home: Path, python: Path) -> None:
    """Put this version's `cs-cluster` on the PATH, unless another installation is there."""
    if PROGRAM.is_symlink() and (PROGRAM.readlink().is_relative_to(home) or not PROGRAM.exists()):
        PROGRAM.unlink()
    with suppress(OSError):
        PROGRAM.symlink_to(python.with_name(PROGRAM.name))
