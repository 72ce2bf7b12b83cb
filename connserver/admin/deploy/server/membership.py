"""Makes this machine a node of a cluster, and keeps deployments from changing the cluster's nodes."""

from __future__ import annotations

import sys
import tomllib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import msgspec

from connserver.admin.client import Admin
from connserver.admin.deploy.cluster_settings import with_cluster_settings, with_one_node
from connserver.admin.deploy.layout import SETTINGS, JoinOrder
from connserver.admin.deploy.server.commands import Commands, IndentedProgress
from connserver.admin.deploy.server.former_libraries import install_former_libraries
from connserver.admin.deploy.server.game_directory import GameDirectory
from connserver.admin.deploy.server.outcome import await_archive
from connserver.admin.deploy.server.steps import start_service
from connserver.admin.host.service import ACCOUNT
from connserver.admin.joining.join import join_cluster
from connserver.admin.joining.token import Token
from connserver.admin.nodes.changes import Callbacks, wait_for_node
from connserver.admin.operations import ignore
from connserver.config import ClusterConfig, Endpoint, Locations, Overrides, is_one_machine, load_cluster
from connserver.config.active_settings import FILE, InForce, stored_settings
from connserver.config.load import host_cluster_dir
from connserver.config.shared import with_shared
from connserver.errors import ClusterError
from connserver.util.files import replacing
from connserver.util.text_file import decode_text

ARCHIVE_TIMEOUT_S: Final = 300.0


def with_cluster_nodes(game: GameDirectory) -> None:
    """In a cluster on several machines, give the staged cluster.toml what belongs to the cluster."""
    deployed = game.path / SETTINGS
    staged = game.staged / SETTINGS
    if game.manifest.drops_nodes:
        _rewrite(staged, with_one_node(decode_text(staged.read_bytes())))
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
    _rewrite(staged, text)


def _rewrite(staged: Path, text: str) -> None:
    with replacing(staged, mode=0o644) as stream:  # it can be a hard link to the deployed file
        stream.write(text.encode())


def join(game: GameDirectory, arguments: Sequence[str]) -> str:
    """Join with the JoinOrder in the input, start the service, and wait until the node has its groups.

    The machine gets the version that the cluster runs, with the cluster's secrets, not the staged one.
    """
    order = msgspec.json.decode(sys.stdin.buffer.read(), type=JoinOrder)
    file = game.path / SETTINGS
    progress = IndentedProgress()
    endpoint = Endpoint.parse(order.endpoint)
    token = Token.parse(order.token)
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
            await_archive(admin, ARCHIVE_TIMEOUT_S)  # the backups in the next steps need it
    print(f"{order.host} has joined as node {joined.name}")
    return joined.name


STAGES: Final[dict[str, Callable[[GameDirectory, Sequence[str]], str]]] = {"join": join}
