"""Makes this machine a node of a cluster, and keeps deployments from changing the cluster's nodes."""

from __future__ import annotations

import sys
import tomllib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import msgspec

from connserver.admin.backup.write import refuse_refill, wait_until_archived
from connserver.admin.client import Admin
from connserver.admin.deploy.cluster_settings import with_cluster_settings
from connserver.admin.deploy.layout import SETTINGS, JoinOrder
from connserver.admin.deploy.server.commands import Commands, IndentedProgress
from connserver.admin.deploy.server.former_libraries import install_former_libraries
from connserver.admin.deploy.server.game_directory import GameDirectory
from connserver.admin.deploy.server.steps import start_service
from connserver.admin.host.database import existing_database, require_current
from connserver.admin.host.service import ACCOUNT
from connserver.admin.joining.join import join_cluster
from connserver.admin.joining.token import Token
from connserver.admin.nodes.changes import Callbacks, wait_for_node
from connserver.admin.operations import ignore
from connserver.admin.polling import retry
from connserver.config import ClusterConfig, Endpoint, Locations, Overrides, is_one_machine, load_cluster
from connserver.config.active_settings import FILE, InForce, stored_settings
from connserver.config.load import host_cluster_dir
from connserver.config.shared import with_shared
from connserver.errors import ClusterError, StorageError
from connserver.util.files import replacing
from connserver.util.text_file import decode_text

ARCHIVE_TIMEOUT_S: Final = 300.0


def with_cluster_nodes(game: GameDirectory) -> None:
    """In a cluster on several machines, give the staged cluster.toml what belongs to the cluster."""
    deployed, staged = game.path / SETTINGS, game.staged / SETTINGS
    if not deployed.exists():
        return
    files = host_cluster_dir(deployed, Overrides()).glob(f"*/{FILE}")
    known = (stored_settings(file.parent).in_force for file in files)
    active = max(known, key=lambda settings: settings.rank, default=InForce()).text
    if not active or is_one_machine(with_shared(ClusterConfig(), active).nodes):
        return
    try:
        text = with_cluster_settings(
            decode_text(staged.read_bytes()), decode_text(deployed.read_bytes()), active
        )
    except tomllib.TOMLDecodeError as error:
        raise ClusterError(f"{deployed} is damaged: {error}; copy it from another machine") from None
    with replacing(staged, mode=0o644) as stream:  # it can be a hard link to the deployed file
        stream.write(text.encode())


def join(game: GameDirectory, arguments: Sequence[str]) -> str:
    """Join with the JoinOrder in the input, start the service, and wait until the node has its groups.

    The machine gets the version that the cluster runs, with the cluster's secrets, not the staged one.
    """
    order = msgspec.json.decode(sys.stdin.buffer.read(), type=JoinOrder)
    file, progress = game.path / SETTINGS, IndentedProgress()
    endpoint, token = Endpoint.parse(order.endpoint), Token.parse(order.token)
    game.make_room(order.record)
    if any(order.record.requirements.values()):
        install_former_libraries(game, order.record.requirements)
        Commands(Path(sys.executable), game.staged).output("install", game.staged)  # its versions prevail
    joined = join_cluster(file, endpoint, token, address=order.host, flags=Overrides(), progress=progress)
    start_service(Commands(Path(sys.executable), game.path), ACCOUNT)
    config = load_cluster(file)
    callbacks = Callbacks(lambda text: load_cluster(file, text=text), ignore, progress.say)
    with Admin(config, Locations(config), lazy=True) as admin:
        wait_for_node(admin, joined.name, joined.address, joined.replaces, callbacks)
        if config.shares_embedded:
            _await_archive(admin)
    print(f"{order.host} has joined as node {joined.name}")
    return joined.name


def _await_archive(admin: Admin) -> None:
    """A replaced machine may have had the archive, which the backups in the next steps need."""

    def require_archive() -> None:
        require_current(admin)
        with existing_database(admin.config) as dsn:
            wait_until_archived(admin, dsn)
            refuse_refill(dsn)

    print("Waiting for the archive; if it was on a lost machine, that takes a minute or more")
    try:
        retry(admin.clock, require_archive, (ClusterError, StorageError), ARCHIVE_TIMEOUT_S, every_s=2)
    except (ClusterError, StorageError) as error:
        print(f"  Continuing without it: {error}")


STAGES: Final[dict[str, Callable[[GameDirectory, Sequence[str]], str]]] = {"join": join}
