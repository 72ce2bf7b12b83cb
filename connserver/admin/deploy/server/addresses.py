"""Tells this machine the new addresses of the cluster's nodes, and waits until all of them use those."""

from __future__ import annotations

import sys
from collections.abc import Iterator

import msgspec

from connserver.admin.client import Admin
from connserver.admin.deploy.cluster_settings import with_cluster_settings
from connserver.admin.deploy.layout import SETTINGS, AddressOrder
from connserver.admin.deploy.server.facts import is_service_running
from connserver.admin.deploy.server.game_directory import GameDirectory
from connserver.admin.deploy.server.steps import stop_service
from connserver.admin.host.readiness import NO_ANSWER, POLL_INTERVAL_S, READY_TIMEOUT_S, why_not_ready
from connserver.admin.host.service import await_start, unit_name
from connserver.admin.host.settings import read_snapshot
from connserver.admin.polling import Waiting, follow
from connserver.cluster.admin_api.topology import GetActiveSettings, ProposeSettings
from connserver.config import Locations, load_cluster
from connserver.config.active_settings import InForce, store_settings, stored_settings
from connserver.errors import ClusterError
from connserver.util.files import replacing
from connserver.util.text_file import decode_text


def adopt_addresses(game: GameDirectory) -> None:
    """Carry out the AddressOrder in the input. That can be repeated."""
    order = msgspec.json.decode(sys.stdin.buffer.read(), type=AddressOrder)
    if not order.has_moved and is_service_running(game):
        _propose(game, order.settings)
    else:
        _restart_with(game, order.settings)


def _propose(game: GameDirectory, settings: InForce) -> None:
    config = load_cluster(game.path / SETTINGS)
    with Admin(config, Locations(config)) as admin:
        try:
            admin.call(ProposeSettings(text=settings.text, number=settings.number - 1))
        except ClusterError:
            if admin.call(GetActiveSettings()).text != settings.text:  # else a peer has passed them on
                raise


def _restart_with(game: GameDirectory, settings: InForce) -> None:
    """A node that cannot listen, or that knows no valid address of a peer, cannot learn the settings."""
    file = game.path / SETTINGS
    text = decode_text(file.read_bytes())
    with replacing(file, mode=0o644) as stream:
        stream.write(with_cluster_settings(text, text, settings.text).encode())
    config = load_cluster(file)
    print("Restarting the service with the new addresses")
    stop_service(unit_name(config))
    try:
        for node in config.host_nodes:
            folder = Locations(config).node_dir(node.name)
            stored = stored_settings(folder)
            if stored.in_force.rank < settings.rank:
                store_settings(folder, stored.adopt(settings))
    finally:
        await_start(config, ["systemctl", "start", unit_name(config)], print)


def await_addresses(game: GameDirectory) -> None:
    """Wait until every node has restarted with the active settings. Raises ClusterError."""
    config = load_cluster(game.path / SETTINGS)
    print("Waiting until all nodes use the new addresses")
    with Admin(config, Locations(config), lazy=True) as admin:
        reasons = iter(lambda: next(_pending(admin), ""), "")
        waits = (Waiting(reason, READY_TIMEOUT_S) for reason in reasons)
        timeout_s = READY_TIMEOUT_S * len(config.nodes)
        if stalled := follow(admin.clock, waits, POLL_INTERVAL_S, timeout_s=timeout_s, report=print):
            raise ClusterError(
                f"the new addresses are in effect, but {stalled.reason}; see `cs-cluster status`"
            )


def _pending(admin: Admin) -> Iterator[str]:
    try:
        status, active = read_snapshot(admin)
    except ClusterError:
        yield NO_ANSWER
        return
    for node in status.nodes:
        use = active.nodes.get(node.name)
        if use is None or use.running != active.digest or use.turn:
            yield f"{node.name} has not restarted yet"
        elif reason := why_not_ready(status, node.name):
            yield reason
