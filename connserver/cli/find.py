"""Finds the cluster of a command, and sends it administrative requests.

Requests go to a gossip process of this host. Commands never read the files of a running cluster, so they show
what the cluster itself knows.
"""

from __future__ import annotations

import getpass
import os
import shlex
import socket
import time
from operator import itemgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from connserver.errors import OUTCOME_UNKNOWN, ClusterError

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Locations
    from connserver.config.developer import Developer
    from connserver.protocol.ids import Groups

ANSWER_S: Final = 6.0
"""A gossip process replies within five seconds, also to requests that it has forwarded."""
CONNECT_S: Final = 1.0
FAILOVER_S: Final = 15.0
AGAIN_S: Final = 0.1


def _is_missing(path: Path) -> bool:
    """False also without permission; reading the file then gives the error."""
    try:
        return not path.exists()
    except OSError:
        return False


def load(
    context: click.Context,
    file: str | None = None,
    developer: Developer | None = None,
    text: str | None = None,
) -> ClusterConfig:
    """Load the configuration that the flags and variables select; ConfigError with all its faults.

    `developer`: for `dev`. `text`: see `load_cluster`.
    """
    from connserver.config import Overrides, load_cluster

    given: dict[str, str | None] = context.find_root().obj
    path = given["cluster"] = file or given["cluster"] or "cluster.toml"
    if file is None and _is_missing(Path(path)):
        raise ClusterError(
            f"{path} does not exist; select the cluster with "
            "`cs-cluster --cluster path/to/cluster.toml …` or the variable CS_CLUSTER"
        )
    state_dir = given["state_dir"]
    flags = Overrides(
        node=given["node"], state_dir=Path(state_dir) if state_dir else None, developer=developer
    )
    return load_cluster(Path(path), flags=flags, text=text)


def login_name() -> str:
    """The operator's name: that of the account which runs the command."""
    try:
        return getpass.getuser()
    except (KeyError, OSError):  # an account without a name, as in some containers
        return ""


class Admin:
    """A connection to the running cluster, through the gossip processes of this host."""

    def __init__(self, config: ClusterConfig, locations: Locations) -> None:
        from connserver.transport import sockets

        reachable = [
            endpoint
            for node in config.host_nodes
            if listens(endpoint := locations.gossip_endpoint(node.name))
        ]
        if not reachable:
            raise ClusterError(why_unreachable(config, locations))
        self._context = sockets.context()
        identity = f"cli:{os.urandom(8).hex()}".encode()
        self._sockets = [sockets.dealer(self._context, identity, endpoint) for endpoint in reachable]
        self._number = 0

    def __enter__(self) -> Admin:
        return self

    def __exit__(self, *exception: object) -> None:
        for dealer in self._sockets:
            dealer.close()
        self._context.term()

    @property
    def groups(self) -> Groups:
        """The partition groups that the cluster has now."""
        from connserver.protocol.ids import Groups

        rows = sorted(self.ask("routes")["routes"], key=itemgetter("group"))
        return Groups(tuple(row["first_partition"] for row in rows))

    def ask(self, command: str, **arguments: Any) -> Any:
        """Send a command and return its result; ClusterError with the cluster's message if it fails.

        Only one gossip process gets the command, so that a write is not done twice.
        """
        return self.ask_within(ANSWER_S, command, **arguments)

    def ask_within(self, timeout_s: float, command: str, /, **arguments: Any) -> Any:
        """Like `ask`, with another timeout."""
        from connserver.cluster.codec import decode, encode
        from connserver.cluster.messages import AdminReply, AdminRequest
        from connserver.transport.sockets import receive

        self._number += 1
        chosen = self._send(encode(AdminRequest(self._number, command, arguments)))
        until = time.monotonic() + timeout_s
        while (left := until - time.monotonic()) > 0:
            if not chosen.poll(int(left * 1000) + 1):
                break
            if (frames := receive(chosen)) is None:
                continue
            reply = decode(frames[-1])
            if isinstance(reply, AdminReply) and reply.number == self._number:
                if reply.error:
                    raise ClusterError(reply.error)
                return reply.result
        raise ClusterError(
            f"no reply to `{command}` within {timeout_s:g} s; {OUTCOME_UNKNOWN}. "
            "See `cs-cluster status` and `cs-cluster logs`"
        )

    def _send(self, payload: bytes) -> Any:
        import zmq

        from connserver.transport.sockets import Sent, send

        poller = zmq.Poller()
        for dealer in self._sockets:
            poller.register(dealer, zmq.POLLOUT)
        until = time.monotonic() + CONNECT_S
        while (left := until - time.monotonic()) > 0:
            for dealer, _ in poller.poll(int(left * 1000) + 1):
                if send(dealer, [payload]) is Sent.YES:
                    return dealer
        raise ClusterError(
            "the gossip processes of this host do not accept connections; see `cs-cluster logs`"
        )


class PatientAdmin(Admin):
    """The same for requests that may run twice: it repeats them while groups move to other nodes."""

    def ask(self, command: str, **arguments: Any) -> Any:
        """The result of a command; the last ClusterError after FAILOVER_S."""
        until = time.monotonic() + FAILOVER_S
        while True:
            try:
                return super().ask(command, **arguments)
            except ClusterError:
                if time.monotonic() > until:
                    raise
            time.sleep(AGAIN_S)


def listens(endpoint: str) -> bool:
    """Whether a process listens on a local endpoint."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(CONNECT_S)
        try:
            probe.connect(endpoint.removeprefix("ipc://"))
        except OSError:
            return False
    return True


def why_unreachable(config: ClusterConfig, locations: Locations) -> str:
    """Why no gossip process of this host accepts connections, and what to do."""
    from connserver.cli.host.down import holder
    from connserver.storage.lock import LOCK_FILE

    name = config.cluster.name
    try:
        supervisor = holder(locations.cluster_dir / LOCK_FILE)
    except ClusterError:
        return (
            f"the cluster {name!r} does not run on this host (no process listens in {locations.run_dir()}); "
            f"start it with `cs-cluster up {shlex.quote(str(config.file))}`"
        )
    return (
        f"the cluster {name!r} is starting or stopping: its supervisor (pid {supervisor.pid}) runs, but none "
        "of its gossip processes accepts connections; try again, or see `cs-cluster logs`"
    )


def admin(context: click.Context) -> Admin:
    """Connect to the cluster that the flags and variables select."""
    from connserver.config import Locations

    config = load(context)
    return Admin(config, Locations(config))
