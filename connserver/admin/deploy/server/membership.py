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
    """Rewrite the staged cluster.toml in place, so that deploying it keeps the cluster's nodes.

    The developer's file does not list the machines that have joined. It gets them from the active settings,
    and the cluster's other keys from the deployed file; see `with_cluster_settings`.
    """
    deployed = game.path / SETTINGS
    staged = game.staged / SETTINGS
    if game.manifest.drops_nodes:  # the file lists the machines of a former cluster
        _rewrite(staged, with_one_node(decode_text(staged.read_bytes())))
    if not deployed.exists():
        return  # the first deployment to this machine
    active = _active_settings_text(deployed)
    if not active:
        return
    active_nodes = with_shared(ClusterConfig(), active).nodes
    if is_one_machine(active_nodes):
        return  # on one machine, the developer's file decides the nodes
    try:
        text = with_cluster_settings(
            decode_text(staged.read_bytes()), decode_text(deployed.read_bytes()), active
        )
    except tomllib.TOMLDecodeError as error:
        raise ClusterError(f"{deployed} is damaged: {error}; copy it from another machine") from None
    _rewrite(staged, text)


def _active_settings_text(cluster_file: Path) -> str:
    """Return the newest shared settings that a node of this machine has stored, as JSON; "" if none has."""
    node_files = host_cluster_dir(cluster_file, Overrides()).glob(f"*/{FILE}")
    versions = (stored_settings(file.parent).in_force for file in node_files)
    return max(versions, key=lambda settings: settings.rank, default=InForce()).text


def _rewrite(staged: Path, text: str) -> None:
    with replacing(staged, mode=0o644) as stream:  # it can be a hard link to the deployed file
        stream.write(text.encode())


def join(game: GameDirectory, arguments: Sequence[str]) -> str:
    """Join the cluster, start the service, wait until the new node has its groups, and return its name.

    `deploy.execution` sends a `JoinOrder` on standard input; `arguments` is unused. The machine gets the
    cluster's secrets and the version of the game that the cluster runs, not the staged one.
    """
    order = msgspec.json.decode(sys.stdin.buffer.read(), type=JoinOrder)
    file = game.path / SETTINGS
    progress = IndentedProgress()
    endpoint = Endpoint.parse(order.endpoint)
    token = Token.parse(order.token)
    game.make_room(order.record)
    if any(order.record.requirements.values()):
        # The cluster's plugins may need libraries that the staged game has dropped. The staged game's
        # libraries are installed again afterwards, so that its versions win where the two differ.
        install_former_libraries(game, order.record.requirements)
        Commands(Path(sys.executable), game.staged).output("install", game.staged)
    joined = join_cluster(file, endpoint, token, address=order.host, flags=Overrides(), progress=progress)
    start_service(Commands(Path(sys.executable), game.path), ACCOUNT)
    config = load_cluster(file)
    callbacks = Callbacks(
        load_config=lambda text: load_cluster(file, text=text), approve=ignore, say=progress.say
    )
    with Admin(config, Locations(config), lazy=True) as admin:
        wait_for_node(admin, joined.name, joined.address, joined.replaces, callbacks)
        if config.shares_embedded:
            await_archive(admin, ARCHIVE_TIMEOUT_S)  # the backups in the next steps need it
    print(f"{order.host} has joined as node {joined.name}")
    return joined.name


STAGES: Final[dict[str, Callable[[GameDirectory, Sequence[str]], str]]] = {"join": join}
"""`server.main` looks up the stages that it does not handle itself here, and replies with their result."""
