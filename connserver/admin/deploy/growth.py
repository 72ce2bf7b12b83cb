"""Runs `cs-cluster group grow` on a server after a deployment, if the operator wants that."""

from __future__ import annotations

from collections.abc import Callable

from connserver.admin.deploy.machines import Deployment
from connserver.admin.deploy.remote_command import server_command
from connserver.errors import ClusterError


def grow(deployment: Deployment, say: Callable[[str], None]) -> None:
    """Grow to the number of groups that the plan has named. Raises ClusterError."""
    server = deployment.servers[deployment.roles.members[0]]
    words = ["group", "grow", str(deployment.suggested_groups), "--yes"]
    if not server.run(server_command(server, deployment.release.config.cluster.name, words), say):
        raise ClusterError(
            f"the game is deployed, but `cs-cluster group grow` has failed on {server.destination}; see its "
            "message above, and then deploy again with --grow"
        )
