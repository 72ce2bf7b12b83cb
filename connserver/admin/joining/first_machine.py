"""Prepares a cluster that runs on the loopback address for other machines, while it keeps serving.

That takes several changes of the settings, so it runs as a detached task, which outlives its command. If the
machine fails, repeating the command finishes it.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

lazy import psutil

from connserver.admin.client import Admin
from connserver.admin.cluster_secret import generate_secret
from connserver.admin.following import follow_operations
from connserver.admin.host.checks.ports import why_taken
from connserver.admin.host.settings_file import ConfigLoader
from connserver.admin.host.tasks import HostTask, run_detached
from connserver.admin.nodes.changes import Callbacks, NodePlan
from connserver.admin.nodes.node_list import NodeList
from connserver.admin.operations import Progress
from connserver.cluster.admin_api.status import Status
from connserver.cluster.messages import OperationRecord
from connserver.config import ClusterConfig, Endpoint, Overrides, find_secret_file, load_cluster
from connserver.config.differences import listed
from connserver.errors import ClusterError
from connserver.util.addresses import is_host, is_loopback, is_wildcard

KIND: Final = "invite"


def open_to_network(
    admin: Admin, active: ClusterConfig, host: str, callbacks: Callbacks, progress: Progress
) -> None:
    """Leave this machine with its first node only, and have that node listen on `host`."""
    first, *others = active.nodes
    host = host or _only_address()
    if not is_host(host) or is_loopback(host) or is_wildcard(host):
        raise ClusterError(
            f"--host {host}: other machines cannot connect to that; use this machine's address"
        )
    if reason := why_taken(Endpoint(host, first.gossip_port)):
        raise ClusterError(f"{first.name} cannot listen on {Endpoint(host, first.gossip_port)}: {reason}")
    effects = [
        f"{first.name} restarts to listen on {host}, and again when the second and the third machine join. "
        "Players stay logged in, and wait each time until it has loaded the game data: a second or two in a "
        "small game."
    ]
    if others:
        names = listed([node.name for node in others])
        effects.insert(0, f"Each machine runs one node, so {names} and their gateways are removed here.")
    warnings = [
        f"The gateway of each machine stays on {gateway}; `cs-cluster config edit` changes that."
        for gateway in first.gateways
        if gateway.loopback and not active.https.domain
    ]
    callbacks.approve(NodePlan(effects, warnings))
    step = OperationRecord(KIND, "machines", 1, 2, f"moving all groups to {first.name}")
    run_detached(admin, step, open_task, [host], progress=progress)
    admin.disconnect()  # the node that it was connected to has restarted, or is gone


def open_task(admin: Admin, task: HostTask, arguments: Sequence[str]) -> None:
    """Do the work of `open_to_network`, in the process of a detached task. The argument is the host."""
    (host,) = arguments
    file = admin.config.file
    local = admin.config.local

    def load_config(text: str | None) -> ClusterConfig:
        return load_cluster(file, flags=Overrides(node=local.node, state_dir=local.state_dir), text=text)

    active = NodeList(admin, load_config).active
    first, *others = active.nodes
    if others:
        _drain_others(admin, load_config, task)
    task.step(2, f"restarting {first.name} to listen on {host}")
    secret_file = find_secret_file(file, cluster_dir=admin.locations.cluster_dir)
    if not secret_file.exists() and not active.cluster.insecure_network:
        generate_secret(secret_file, admin.locations.owner)
    with admin.on_node(first.name) as own:  # the others are about to stop
        nodes = NodeList(own, load_config)
        nodes.apply(nodes.plan_address(host), task.say)


def _drain_others(admin: Admin, load_config: ConfigLoader, progress: Progress) -> None:
    """Move all groups to the first node. That needs no restart, so players wait for only one afterwards."""
    nodes = NodeList(admin, load_config)
    first, *others = nodes.active.nodes
    drained = [replace(first, leaving=False), *(replace(node, leaving=True) for node in others)]
    nodes.apply(nodes.plan(drained), progress.say)

    def is_drained(status: Status) -> bool:
        return all([*group.replicas] == [first.name] and not group.moving_to for group in status.groups)

    with admin.on_node(first.name) as own:
        follow_operations(own, lambda operation: operation.kind == "move", progress.say, is_done=is_drained)


def _only_address() -> str:
    """Return this machine's IPv4 address, if it has exactly one besides the loopback address."""
    rows = [row for rows in psutil.net_if_addrs().values() for row in rows if row.family == socket.AF_INET]
    addresses = [row.address for row in rows if not is_loopback(row.address)]
    if len(addresses) != 1:
        choice = f"; it has {listed(addresses)}" if addresses else ""
        raise ClusterError(f"give the address at which other machines reach this one with --host{choice}")
    return addresses[0]
