"""Serves the configuration to gateways on machines without a cluster.toml (`cs-cluster gateway --join`).

They connect to the gossip processes' socket, which admits only members of the cluster, and receive the
configuration with the secrets that a gateway needs. Without encryption those would be readable on the
network, so the request is refused.
"""

from __future__ import annotations

from connserver.cluster.messages import Configuration, GatewayReport, GetConfiguration, GetRoutes
from connserver.cluster.release import release
from connserver.config import ClusterConfig
from connserver.config.serialization import to_text, without_secrets

FROM_GATEWAYS = (GatewayReport, GetRoutes)
"""The other messages that a joined gateway sends, like any gateway of this node."""


def configuration(config: ClusterConfig, node: str, level: int, request: GetConfiguration) -> Configuration:
    """The reply to a gateway that wants to join. `level` is the active feature level."""
    if config.cluster_secret_file is None:
        return Configuration(
            node, "", {}, "its cluster has no secret, so gateways cannot join; see `cs-cluster keygen`"
        )
    if request.level < level:
        return Configuration(
            node,
            "",
            {},
            f"it runs version {release()} of ConnServer, and version {request.version} is too old for that",
        )
    files = {
        "tls_certificate_file": config.gateway.tls_certificate_file,
        "tls_key_file": config.gateway.tls_key_file,
        "auth_secret_file": config.auth.secret_file if config.auth.provider in ("hmac", "jwt") else None,
    }
    try:
        contents = {name: file.read_bytes() for name, file in files.items() if file is not None}
    except OSError as error:
        return Configuration(node, "", {}, f"it cannot read {error.filename}: {error.strerror}")
    return Configuration(node, to_text(without_secrets(config)), contents)
