"""Completes the new Python environment, and checks the staged game with it. Nothing that runs is touched."""

from __future__ import annotations

import shutil
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil

from connserver import system
from connserver.admin.backup.attachments import former_libraries
from connserver.admin.backup.rclone import INSTALL_RCLONE, find_rclone, is_outdated
from connserver.admin.deploy.layout import BACKUP, ENVIRONMENTS, SETTINGS
from connserver.admin.deploy.order import Facts
from connserver.admin.deploy.server.commands import ALLOW_DELETION, Commands
from connserver.admin.deploy.server.former_libraries import install_former_libraries
from connserver.admin.deploy.server.game_directory import GameDirectory
from connserver.admin.deploy.server.membership import with_cluster_nodes
from connserver.admin.deploy.server.remote_check import refuse_existing_backups
from connserver.admin.deploy.server.restoring import plan_backup, receive_backup
from connserver.admin.deploy.server.steps import begin_update, service_of
from connserver.admin.deploy.wheel import locked_versions
from connserver.admin.host.checks.production_settings import FEW_MACHINES
from connserver.admin.host.deletions import deletions_at_start
from connserver.config import load_cluster
from connserver.config.load import load_for_other_host
from connserver.errors import ClusterError
from connserver.plugin.requirements import installed_version

COMPLETE: Final = ".complete"
"""Marks a Python environment that has all its libraries, and never changes again. 0.9.0 adds a suffix."""
ABANDONED_S: Final = 86_400


def prepare(game: GameDirectory) -> Facts | None:
    """Return None if there is no service to update. Raises an error if the game must not be activated."""
    for other in game.upload.parent.iterdir():
        if other != game.upload and time.time() - other.stat().st_mtime > ABANDONED_S:
            shutil.rmtree(other, ignore_errors=True)
    game.stage()
    with_cluster_nodes(game)
    unit = service_of(game)
    remove_other_environments(game.home / ENVIRONMENTS, Path(sys.executable), unit.python if unit else None)
    commands = Commands(Path(sys.executable), game.staged)
    restore = receive_backup(game)
    former = former_libraries(game.upload / BACKUP) if restore else {}
    if former:
        game.record_requirements(game.record.requirements | former)
    if former or not Path(sys.prefix, COMPLETE).exists():  # an earlier attempt may have had no backup
        _complete_environment(game, commands)
    if game.manifest.is_joining:
        return None  # it lacks its secrets or its address, and is checked once it has them
    _download_rclone(game)
    _compile_plugins(game.staged / SETTINGS, commands)
    print("Checking the game for production")
    with game.with_own_files():
        commands.run("check", "--production", omit=[FEW_MACHINES] if game.manifest.machines >= 3 else [])
        deletions = deletions_at_start(load_cluster(game.staged / SETTINGS))
        if game.manifest.expects_no_backups:
            refuse_existing_backups(load_for_other_host(game.staged / SETTINGS))
        if restore:
            plan_backup(game, restore)
    if deletions and not game.manifest.allow_deletion:
        raise ClusterError(f"the new settings delete game data. {ALLOW_DELETION}")
    return begin_update(game, unit) if unit else None


def _download_rclone(game: GameDirectory) -> None:
    """Put it into the environment, so that the service need not wait for it."""
    if not load_for_other_host(game.staged / SETTINGS).backup.copy_to:
        return
    print("Checking rclone")
    with suppress(ClusterError):  # the test of the remote reports that, after the update
        if is_outdated(program := find_rclone(retry_s=0)):
            print(f"  Its download failed, so the old {program} is used. If it fails, {INSTALL_RCLONE}")


def remove_other_environments(folder: Path, new: Path, serving: Path | None) -> None:
    """Before a change of the environment, keep only those of these two Pythons and of running processes.

    Deployments that fail therefore leave only one behind. An incomplete one is removed in any case.
    """
    commands = (process.info["cmdline"] for process in psutil.process_iter(["cmdline"]))
    programs = [new, serving or new, *(Path(command[0]) for command in commands if command)]
    for environment in folder.iterdir():
        markers = list(environment.glob(f"{COMPLETE}*"))
        is_spare = new == serving and bool(markers)
        if not is_spare and not any(program.is_relative_to(environment) for program in programs):
            for marker in markers:
                marker.unlink()
            shutil.rmtree(environment, ignore_errors=True)


def _complete_environment(game: GameDirectory, commands: Commands) -> None:
    from connserver.storage.account import current_account
    from connserver.storage.programs import find_programs

    install_former_libraries(game, game.record.requirements)  # so that the running plugins need no stop
    commands.run("install", "--quiet", game.staged)
    for name, version in locked_versions().items():
        if (installed := installed_version(name)) != version:
            print(f"Note: the game's libraries need {name} {installed}; ConnServer was tested with {version}")
    print("Downloading PostgreSQL, unless the server has it")
    find_programs(current_account(), game.upload)
    system.sync_disks()
    Path(sys.prefix, COMPLETE).touch()


def _compile_plugins(file: Path, commands: Commands) -> None:
    from connserver.config.plugin_manifest import read_manifest

    for plugin in load_for_other_host(file).plugins:
        if read_manifest(plugin.path, built=False).language == "c++":
            print(f"Compiling {plugin.path.name}")
            commands.run("plugin", "build", plugin.path)
