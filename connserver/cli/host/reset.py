"""`cs-cluster reset`: deletes the world, so that the next start begins a new one."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING

import click

from connserver.cli.find import load
from connserver.cli.host.from_backup import read_note
from connserver.cli.output import echo, json_option, print_json
from connserver.cli.waiting import confirm
from connserver.errors import ClusterError

if TYPE_CHECKING:
    from pathlib import Path

    from connserver.config import ClusterConfig


@click.command("reset")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
@click.pass_context
def reset_command(context: click.Context, yes: bool, as_json: bool) -> None:
    """Delete the world, so that the next start creates an empty one.

    Deletes all objects, users and rooms (also from an external database), and the logs. cluster.toml, plugins
    and secrets are kept. Stop the cluster first. If it has several hosts, run this command on each.

    \b
    Examples:
      cs-cluster reset
      cs-cluster reset --yes
    """
    from connserver.storage.connection import whereabouts
    from connserver.storage.lock import LOCK_FILE, is_locked

    config = load(context)
    name, folder = config.cluster.name, config.local.state_dir / config.cluster.name
    exists = folder.is_dir()
    if is_locked(folder / LOCK_FILE):
        raise ClusterError(f"{name} is running; stop it with `cs-cluster down` first")
    if exists:
        places = [str(folder)]
        if config.storage.dsn:
            places.append(f"PostgreSQL ({whereabouts(config.storage.dsn)})")
        confirm(f"Delete the world of {name}, which is in {' and '.join(places)}?", yes=yes)
        _delete(config, folder)
    if as_json:
        print_json({"cluster": name, "folder": str(folder), "deleted": exists})
    else:
        missing = f"{name} has no world: {folder} does not exist."
        echo(f"The world of {name} is deleted." if exists else missing)


def stored_id(config: ClusterConfig, folder: Path) -> str:
    """The id of the cluster whose state is in this folder; "" if it was never placed."""
    from gossip.membership.node_folder import PLACEMENT_FILE, DamagedFile, NodeFolder

    damage = ""
    for path in (folder / node.name for node in config.nodes if (folder / node.name).is_dir()):
        opened = NodeFolder(path)
        try:
            placement = opened.placement()
        except DamagedFile as error:
            damage = f"{path / PLACEMENT_FILE} is damaged ({error})"
            continue
        finally:
            opened.close()
        if placement is not None:
            return str(placement.cluster_id)
    if damage:
        raise ClusterError(
            f"{damage}, so it is unknown whether the database is this cluster's. Nothing was deleted: remove "
            f"{folder}, and the tables in the database, yourself"
        )
    return ""


def _delete(config: ClusterConfig, folder: Path) -> None:
    from connserver.storage.account import own_account
    from connserver.storage.lock import StateLock
    from connserver.storage.orphans import clear_orphans
    from connserver.storage.ownership import drop_archive

    with StateLock(folder) as lock:
        if config.storage.dsn:
            cluster_id = stored_id(config, folder) or read_note(folder)[0]
            if cluster_id:  # first, because the id is in the folder
                drop_archive(config.storage.dsn, cluster_id)
        clear_orphans((folder / "storage").glob("pg*"), own_account())
        try:
            shutil.rmtree(lock.path)
        except OSError as error:
            raise ClusterError(f"{error.filename}: cannot be deleted ({error.strerror})") from None
