"""Runs a gateway on a machine without a cluster.toml, given the cluster secret and a node's address.

`request_configuration` fetches the configuration from a gossip process, and `options` turns it into the
options of a gateway process. Secret files are written to a private directory that is removed on exit.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

import zmq

from connserver import system
from connserver.cluster.codec import decode, encode
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import Configuration, GetConfiguration
from connserver.cluster.release import release
from connserver.config import (
    ClusterConfig,
    Endpoint,
    HttpsConfig,
    LocalConfig,
    Locations,
    MetricsConfig,
    SecretFiles,
)
from connserver.config.serialization import from_text
from connserver.errors import ClusterError, WireError
from connserver.runtime.level_probe import refuse_retired_cluster
from connserver.runtime.process import ProcessOptions
from connserver.transport import sockets
from connserver.transport.security import Keyring
from connserver.transport.sockets import Peer, PeerMonitor, SendResult
from connserver.util.files import replacing
from connserver.util.resolver import RESOLVER, UNKNOWN_HOST

JOIN_TIMEOUT_S: Final = 5.0
"""Timeout for connecting to a node and receiving its reply."""


class JoinedLocations(Locations):
    """The endpoints for a process that is on none of the cluster's hosts."""

    def gossip_endpoint(self, node: str) -> str:
        """The address of a node's gossip process, over the network."""
        return self.peer_endpoint(node)


class NoAnswer(ClusterError):
    """The node cannot be reached now."""


def request_configuration(node: Endpoint, secrets: SecretFiles) -> Configuration:
    """Get the configuration from the node with this host and `gossip_port`.

    NoAnswer if it cannot be reached; another ClusterError if it refuses, or runs at a retired feature level.
    """
    assert secrets.cluster_secret_file is not None
    addresses = RESOLVER.find(node.host, node.port + 1, JOIN_TIMEOUT_S)
    if not addresses:
        raise NoAnswer(f"cannot join the cluster at {node}: {node.host} cannot be resolved; {UNKNOWN_HOST}")
    context = sockets.context(Keyring(secrets.cluster_secret_file))
    peer = Endpoint(addresses[0], node.port + 1)
    identity = b"gateway:joining:%x" % int.from_bytes(os.urandom(8))
    dealer, monitor = sockets.watched_dealer(context, identity, f"tcp://{peer}")
    try:
        answer = _exchange(dealer, monitor, f"{node}")
    finally:
        monitor.close()
        context.destroy(linger=0)
    if answer.error:
        raise ClusterError(f"node {answer.node} at {node} rejected this gateway: {answer.error}")
    refuse_retired_cluster(from_text(answer.config).cluster.name, [node], secrets.cluster_secret_file)
    return answer


def _exchange(dealer: sockets.Socket, monitor: PeerMonitor, node: str) -> Configuration:
    request = [encode(GetConfiguration(release(), KNOWN))]
    poller = zmq.Poller()
    poller.register(monitor.socket, zmq.POLLIN)
    poller.register(dealer, zmq.POLLIN | zmq.POLLOUT)
    reason = "no response: check the address, and that the firewalls allow its ports"
    deadline = time.monotonic() + JOIN_TIMEOUT_S
    while (remaining_s := deadline - time.monotonic()) > 0:
        ready = dict(poller.poll(int(remaining_s * 1000) + 1))
        if monitor.socket in ready:
            event = sockets.receive(monitor.socket)
            if event is not None and monitor.read(event) is Peer.OTHER_SECRET:
                reason = "it has a different cluster secret"
        if ready.get(dealer, 0) & zmq.POLLOUT and sockets.send(dealer, request) is SendResult.YES:
            poller.modify(dealer, zmq.POLLIN)
            reason = "it is not responding; see the log of its gossip process"
        frames = sockets.receive(dealer)
        if frames is not None:
            try:
                answer = decode(frames[-1])
            except WireError as error:
                raise ClusterError(f"{node} runs a different version of ConnServer: {error}") from None
            if isinstance(answer, Configuration):
                return answer
    raise NoAnswer(f"cannot join the cluster at {node}: {reason}")


def update_files(config: ClusterConfig, configuration: Configuration) -> None:
    """Rewrite the secret files of a joined gateway that have changed on the node."""
    for name, content in configuration.files.items():
        file = config.local.state_dir / name
        if file.exists() and file.read_bytes() != content:  # absent if this machine supplies its own file
            with replacing(file, sync=False) as stream:
                stream.write(content)


def with_file_settings(config: ClusterConfig, configuration: Configuration) -> ClusterConfig:
    """Return a joined gateway's configuration with the node's settings for web files."""
    sent = from_text(configuration.config).gateway
    # The directory is never created. The gateway serves its mirror, and nothing else of this machine.
    files = sent.files and config.local.state_dir / "no.files"
    gateway = replace(
        config.gateway, files=files, fallback_page=sent.fallback_page, file_headers=sent.file_headers
    )
    return replace(config, gateway=gateway)


@contextmanager
def options(
    configuration: Configuration, secrets: SecretFiles, listen: Endpoint, name: str
) -> Iterator[ProcessOptions]:
    """Yield the options of a gateway process. Files in `secrets` take precedence over the node's."""
    with tempfile.TemporaryDirectory(prefix="connserver-gateway-") as folder:
        secret_files = {
            "tls_certificate_file": secrets.tls_certificate_file,
            "tls_key_file": secrets.tls_key_file,
            "auth_secret_file": secrets.auth_secret_file,
        }
        for key, content in configuration.files.items():
            if key in secret_files and secret_files[key] is None:
                file = secret_files[key] = Path(folder, key)
                os.close(system.open_descriptor(file, os.O_WRONLY | os.O_CREAT, 0o600))
                file.write_bytes(content)
        config = from_text(configuration.config)
        config = replace(
            config,
            gateway=replace(
                config.gateway,
                tls_certificate_file=secret_files["tls_certificate_file"],
                tls_key_file=secret_files["tls_key_file"],
            ),
            auth=replace(config.auth, secret_file=secret_files["auth_secret_file"]),
            metrics=MetricsConfig(),  # no process of this machine would read them
            https=HttpsConfig(),  # nor obtain a certificate
            local=LocalConfig(
                node=configuration.node,
                state_dir=Path(folder),
                secrets=SecretFiles(cluster_secret_file=secrets.cluster_secret_file),
            ),
        )
        config = with_file_settings(config, configuration)
        yield ProcessOptions(
            role="gateway",
            node=configuration.node,
            name=name,
            config=config,
            locations=JoinedLocations(config),
            listen=str(listen),
            joined=True,
        )
