"""Checks before a start that this host's ports are free, and identifies the clusters that use them if not."""

from __future__ import annotations

import socket
from collections.abc import Iterable
from errno import EACCES, EADDRINUSE, EADDRNOTAVAIL
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from connserver import system
from connserver.errors import ClusterError
from connserver.storage.lock import LOCK_FILE, holder, is_locked

if TYPE_CHECKING:
    import psutil

    from connserver.config import ClusterConfig, Endpoint

TAKEN: Final = "another program uses it"
STOP_IT: Final = "stop that program"
REMEDIES: Final = {
    EACCES: "use `sudo cs-cluster service install`, which permits low ports",
    EADDRNOTAVAIL: "give this machine that address",
}
HTTPS_PORT: Final = "[https] port"
PAGE_PORT: Final = "--port"


class _Listener(NamedTuple):
    """A process of this host, its address, and the setting that determines the address."""

    process: str
    endpoint: Endpoint
    setting: str


class _OtherCluster(NamedTuple):
    name: str
    down_command: str


def refuse_taken_endpoints(config: ClusterConfig, running: Iterable[ClusterConfig] = ()) -> None:
    """Raise a ClusterError that lists every address on which a process of this host cannot listen.

    `running` has the configurations of the running nodes. A process may keep the port that it already uses.
    """
    from connserver.config import Locations

    in_use = {(old.process, old.endpoint.port) for each in running for old in _listeners(each)}
    needed = [new for new in _listeners(config) if (new.process, new.endpoint.port) not in in_use]
    blocked = [(listener, error) for listener in needed if (error := _bind_error(listener.endpoint))]
    if not blocked:
        return
    if problem := lost_address(config):
        raise ClusterError(problem)
    clusters = _clusters_by_port(Locations(config).cluster_dir.parent)
    faults = []
    remedies = []
    for (process, endpoint, _), error in blocked:
        other = clusters.get(endpoint.port) if error.errno == EADDRINUSE else None
        cause = f"the cluster {other.name!r} uses it" if other else _describe(error)
        faults.append(f"{process} cannot listen on {endpoint}: {cause}")
        remedies.append(
            f"stop it with {other.down_command}" if other else REMEDIES.get(error.errno or 0, STOP_IT)
        )
    settings = _describe_settings([listener for listener, _ in blocked], config.file)
    advice = f"{', '.join(dict.fromkeys(remedies))}, or change {settings}"
    if any(listener.setting == HTTPS_PORT for listener, _ in blocked):
        advice += '. To run the game here without its domain, write domain = "" into local.toml'
    raise ClusterError("\n".join([*faults, advice]))


def lost_address(config: ClusterConfig) -> str:
    """Name a node of this host whose `host` is not an address of this machine, or return ""."""
    from connserver.config import Endpoint, is_one_machine

    if is_one_machine(config.nodes):
        return ""
    for node in config.host_nodes:
        error = _bind_error(Endpoint(node.host, 0))
        if error is not None and error.errno == EADDRNOTAVAIL:
            return (
                f"node {node.name} cannot listen on {node.host}, which is not an address of this machine. If "
                "the address has changed, run `cs-cluster deploy` with all machines. Without `deploy`, "
                "correct `host` in every cluster.toml, and run `cs-cluster apply` on a machine that runs"
            )
    return ""


def _describe_settings(listeners: Iterable[_Listener], file: Path) -> str:
    """Name the settings and the flag that determine these addresses."""
    settings = dict.fromkeys(listener.setting for listener in listeners)
    in_file = [f"`{setting}`" for setting in settings if setting != PAGE_PORT]
    places = [PAGE_PORT] if PAGE_PORT in settings else []
    if in_file:
        places.append(f"{' and '.join(in_file)} in {file}")
    return ", and ".join(places)


def listening_ports(config: ClusterConfig) -> set[int]:
    """The ports on which this host serves players and operators."""
    from connserver.config import Endpoint

    ports = {gateway.port for node in config.host_nodes for gateway in node.gateways}
    ports |= {Endpoint.parse(text).port for text in (config.metrics.listen, config.console.listen) if text}
    ports |= {config.https.port} if config.https.domain else set()
    return ports | ({config.https.http_port} if config.obtains_certificate else set())


def why_taken(endpoint: Endpoint) -> str:
    """Return the reason why this address cannot be bound now, or ""."""
    return _describe(error) if (error := _bind_error(endpoint)) else ""


def _describe(error: OSError) -> str:
    if error.errno == EADDRNOTAVAIL:
        return "this machine does not have that address"
    return TAKEN if error.errno == EADDRINUSE else error.strerror or str(error)


def _bind_error(endpoint: Endpoint) -> OSError | None:
    from connserver.util.resolver import RESOLVER

    try:
        address = RESOLVER.own_address(endpoint.host)
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as probe:
            system.bind_port(probe, address, endpoint.port)
    except OSError as error:
        return error
    return None


def _listeners(config: ClusterConfig) -> list[_Listener]:
    from connserver.config import Endpoint, is_one_machine, node_ports
    from connserver.config.developer import extra_page_endpoint
    from connserver.config.groups import current_group_count

    listeners: list[_Listener] = []
    for node in config.host_nodes:
        for endpoint in node.gateways:
            listeners.append(_Listener(f"a gateway of node {node.name}", endpoint, "gateways"))
        if not is_one_machine(config.nodes):
            for port in node_ports(config, node.name, current_group_count(config)):
                listeners.append(_Listener(f"node {node.name}", Endpoint(node.host, port), "gossip_port"))
    if config.https.domain:
        # Not `http_port`: a game whose certificate is still valid must start without it.
        listeners.append(_Listener("the gateways", Endpoint("0.0.0.0", config.https.port), HTTPS_PORT))
    if page := extra_page_endpoint(config):
        listeners.append(_Listener("the page", page, PAGE_PORT))
    if config.metrics.listen:
        endpoint = Endpoint.parse(config.metrics.listen)
        listeners.append(_Listener("the metrics exporter", endpoint, "[metrics] listen"))
    return listeners


def _clusters_by_port(state_dir: Path) -> dict[int, _OtherCluster]:
    """Find the TCP ports of the running clusters in a state directory, except those of other accounts."""
    import psutil

    clusters = {}
    for lock in state_dir.glob(f"*/{LOCK_FILE}"):
        if not is_locked(lock):
            continue
        try:
            supervisor = holder(lock)
            down = f"`cs-cluster --cluster {system.shell_words(str(_config_file(supervisor)))} down`"
            for process in supervisor.children(recursive=True):
                for connection in process.net_connections("tcp"):
                    if connection.status == psutil.CONN_LISTEN:
                        clusters[connection.laddr.port] = _OtherCluster(lock.parent.name, down)
        except ClusterError, OSError, psutil.Error:
            continue
    return clusters


def _config_file(supervisor: psutil.Process) -> Path:
    """Return the cluster.toml with which a supervisor was started."""
    files = (word.removeprefix("--cluster=") for word in supervisor.cmdline() if word.endswith(".toml"))
    name = next(files, supervisor.environ().get("CS_CLUSTER") or "cluster.toml")
    start = Path(supervisor.cwd())
    candidates = [folder / name for folder in (start, *start.parents)]  # `dev` also runs in a subdirectory
    return next(filter(Path.exists, candidates), candidates[0])
