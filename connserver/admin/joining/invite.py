"""Creates and revokes invitations for new machines."""

from __future__ import annotations

import time
from dataclasses import replace

from connserver.admin.client import Admin
from connserver.admin.host import archive_move
from connserver.admin.host.tasks import follow_task
from connserver.admin.joining import first_machine
from connserver.admin.joining.bundle import Bundle
from connserver.admin.joining.invitations import Invitation, Invitations
from connserver.admin.joining.server import start_server
from connserver.admin.nodes.changes import Callbacks
from connserver.admin.nodes.node_list import NodeList
from connserver.admin.operations import Effect, Progress, operation
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.outage import refuse_needed_node
from connserver.config import Endpoint, is_one_machine, node_ports, ranges
from connserver.config.differences import listed
from connserver.errors import ClusterError
from connserver.supervisor.interface.task_file import running_task


class Invited(AdminRecord):
    """One command for each new machine, their expiry in Unix seconds, and what firewalls must allow."""

    commands: list[str]
    expires_at: int
    endpoint: str
    node_ports: str


@operation("node.invite", OPERATOR, Effect.CHANGES, in_console=False)
def invite_machines(
    admin: Admin,
    count: int = 1,
    minutes: int = 60,
    replaces: str = "",
    host: str = "",
    port: int | None = None,
    *,
    callbacks: Callbacks,
    progress: Progress,
) -> Invited:
    """Create `count` single-use invitations. `host` is this machine's address, if it has none yet."""
    task = running_task(admin.locations.cluster_dir)
    if task is not None and task.kind in (first_machine.KIND, archive_move.KIND):
        follow_task(admin.locations.cluster_dir, progress, admin.clock)  # its own command was interrupted
    nodes = _checked_nodes(admin, replaces, callbacks)
    if is_one_machine(nodes.active.nodes):
        first_machine.open_to_network(admin, nodes.active, host, callbacks, progress)
        nodes = NodeList(admin, callbacks.load_config)
    if len(nodes.local_nodes) > 1 or nodes.active.local.node is None:
        raise ClusterError(
            f"this host was started to run all nodes ({listed(nodes.local_nodes)}), and would run a new one, "
            "too. Remove all but one with `cs-cluster node remove`, then run `cs-cluster down` and `up`"
        )
    own = nodes.active.node(nodes.local_nodes[0])
    if host not in ("", own.host):
        raise ClusterError(f"{own.name} already has the address {own.host}; omit --host")
    endpoint = Endpoint(own.host, port or own.gossip_port - 1)
    invitations = Invitations(admin.locations.cluster_dir)
    expires_at = int(time.time()) + 60 * minutes
    tokens = [invitations.create(Invitation(expires_at, replaces)) for _ in range(count)]
    start_server(admin.config, own.name, endpoint)
    splits = sum(each.kind == "split" for each in nodes.status.operations)
    grown = replace(nodes.active, nodes=(*nodes.active.nodes, replace(own, name="", host="new")))
    return Invited(
        commands=[f"cs-cluster node join {endpoint} {token.encode()}" for token in tokens],
        expires_at=expires_at,
        endpoint=str(endpoint),
        node_ports=ranges(node_ports(grown, own.name, len(nodes.status.groups) + splits)),
    )


@operation("node.invite.revoke", OPERATOR, Effect.CHANGES, in_console=False)
def revoke_invitations(admin: Admin) -> int:
    """Revoke all invitations of this host, and return how many were open."""
    return Invitations(admin.locations.cluster_dir).revoke_all()


def _checked_nodes(admin: Admin, replaces: str, callbacks: Callbacks) -> NodeList:
    """Refuse an invitation that no machine could use."""
    nodes = NodeList(admin, callbacks.load_config)
    active = nodes.active
    if active.local.open_login:
        raise ClusterError("`cs-cluster dev` runs this cluster; start it with `cs-cluster up` instead")
    names = [node.name for node in active.nodes]
    if replaces and replaces not in names:
        raise ClusterError(f"there is no node {replaces}; the nodes are {', '.join(names)}")
    if replaces in nodes.local_nodes:
        raise ClusterError(f"{replaces} runs on this machine: run this command on another one")
    refuse_needed_node(nodes.status, replaces)
    try:
        Bundle(nodes.file_config)
    except OSError as error:
        raise ClusterError(f"{error.filename} cannot be read: {error.strerror}") from None
    return nodes
