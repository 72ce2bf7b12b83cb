"""Paths of a cluster's files and addresses of its sockets on this machine.

Each cluster has a folder with its name in `state_dir`. The kernel limits the path of a unix socket to
108 bytes; if paths there would be too long, the sockets are in a folder under /tmp. Any user can create
folders there, so its owner is checked. On Windows, each socket's path holds a file with its port and key.
"""

from __future__ import annotations

import os
from hashlib import blake2b
from pathlib import Path
from typing import Final

from connserver import system
from connserver.config.checks import is_one_machine
from connserver.config.memory_folder import memory_folder
from connserver.config.ports import worker_ports
from connserver.config.schema import ClusterConfig
from connserver.errors import ConfigError, Fault
from connserver.util.accounts import acting_as, owner_of
from connserver.util.files import Owner, make_directory, resolve

SOCKET_PATH_BYTES: Final = 100
"""Below the kernel's 108, because ZeroMQ and PostgreSQL append to the path."""
FALLBACK_DIR: Final = Path("/tmp")
CERTIFICATES, BACKUPS = "tls.d", "backups.d"
"""Folders in the cluster's directory. The dot keeps them apart from the names of nodes."""


class Locations:
    """The directories and endpoints of one cluster on this host. Directories are created on access."""

    def __init__(self, config: ClusterConfig, *, fallback_dir: Path = FALLBACK_DIR) -> None:
        self._config = config
        self._fallback_dir = fallback_dir
        self._cluster_dir = config.local.state_dir / config.cluster.name
        self._run_dir: Path | None = None

    @property
    def owner(self) -> Owner:
        """The account that runs the cluster: this process's or, for root, the owner of the state."""
        return owner_of(self._cluster_dir)

    @property
    def cluster_dir(self) -> Path:
        """The folder of all files that this host keeps of the cluster."""
        # 0o711: if root starts the cluster, the embedded PostgreSQL is another user and must get through.
        _ensure_folder(self._config.local.state_dir, 0o711)
        return _ensure_folder(self._cluster_dir, 0o711)

    @property
    def log_dir(self) -> Path:
        """The folder of the log files, one per process."""
        return _ensure_folder(self.cluster_dir / "log", 0o700)

    @property
    def storage_dir(self) -> Path:
        """The folder of the embedded PostgreSQL."""
        return _ensure_folder(self.cluster_dir / "storage", 0o711)

    @property
    def names_dir(self) -> Path:
        """The folder of the last good addresses of host names, one file per name."""
        return _ensure_folder(self.cluster_dir / "names", 0o700)

    @property
    def certificate_file(self) -> Path:
        """The file with the key and certificate chain that this host obtains for its domain."""
        https = self._config.https
        # The name differs by authority, so that a certificate of a staging server is never kept in use.
        digest = blake2b(f"{https.domain} {https.acme_url}".encode(), digest_size=4).hexdigest()
        return _ensure_folder(self.cluster_dir / CERTIFICATES, 0o700) / f"{https.domain[:200]}-{digest}.pem"

    @property
    def backup_dir(self) -> Path:
        """The folder of the scheduled backups. It is not created."""
        return self._config.backup.directory or self._cluster_dir / BACKUPS

    def node_dir(self, node: str) -> Path:
        """The folder of a node's write-ahead log, placement and incarnation."""
        return _ensure_folder(self.cluster_dir / node, 0o700)

    def pages_dir(self, node: str) -> Path:
        """The folder of the pages that a node's workers share with its gossip process."""
        memory = memory_folder(self.cluster_dir)
        return self.node_dir(node) if memory is None else _ensure_folder(memory / node, 0o700)

    def plugin_problem_file(self, worker: str) -> Path:
        """The whole reason why a worker has last failed to load its group's plugins."""
        return self.run_dir() / f"{worker}.problem"

    def log_spool(self, process: str) -> Path | None:
        """The file in memory for the lines that wait for a process's log file, if there is one."""
        memory = memory_folder(self.cluster_dir)
        return None if memory is None else memory / f"{process}.log"

    def log_file(self, process: str) -> Path:
        """The log file of a process, such as `w-n1-0`."""
        return self.log_dir / f"{process}.log"

    def run_dir(self) -> Path:
        """The folder of this cluster's unix sockets; ConfigError if it belongs to another user."""
        if self._run_dir is None:
            beside = self._cluster_dir / "run"
            fits = len(os.fsencode(beside / self._longest_socket())) < SOCKET_PATH_BYTES
            if fits or not system.HAS_UNIX_SOCKETS:
                self._run_dir = _ensure_private_folder(self.cluster_dir / "run", self.owner)
            else:
                name = blake2b(os.fsencode(self._cluster_dir), digest_size=8).hexdigest()
                self._run_dir = _ensure_private_folder(
                    self._fallback_dir / f"connserver-{self.owner.uid}-{name}", self.owner
                )
        return self._run_dir

    def gossip_endpoint(self, node: str) -> str:
        """The address of a node's gossip process for gateways, the supervisor and commands."""
        return self._socket(f"g-{node}")

    def gossip_pipe(self, node: str) -> str:
        """The path of the socket through which a node's workers connect to its gossip process."""
        return f"{self.run_dir()}/l-{node}.sock"

    def debug_socket(self) -> str:
        """The path of the socket through which workers connect to `cs-cluster dev --debug`."""
        return f"{self.run_dir()}/debug.sock"

    def publish_endpoint(self, node: str) -> str:
        """The address at which a gossip process publishes to the others."""
        if self.is_one_machine:
            return self._socket(f"p-{node}")
        return self._tcp(node, self._config.node(node).gossip_port)

    def peer_endpoint(self, node: str) -> str:
        """The address at which a gossip process receives acknowledgements and requests of the others."""
        if self.is_one_machine:
            return self._socket(f"r-{node}")
        return self._tcp(node, self._config.node(node).gossip_port + 1)

    def worker_endpoint(self, node: str, group: int) -> str:
        """The address at which a worker listens for requests (see `connserver.transport.channels`).

        If no port is left for it, the system picks one. The worker reports the address to its gossip process.
        """
        if self.is_one_machine:
            return f"pipe://{self.run_dir()}/w-{node}-{group}.sock"
        ports = worker_ports(self._config, node, group + 1)
        return self._tcp(node, ports[group] if group < len(ports) else "*")

    @property
    def is_one_machine(self) -> bool:
        """Whether all nodes run on this machine, so that all sockets are unix sockets."""
        return is_one_machine(self._config.nodes)

    def _longest_socket(self) -> str:
        name = max((node.name for node in self._config.nodes), key=len)
        return f"w-{name}-{self._config.cluster.partition_groups - 1}.sock"

    def _socket(self, name: str) -> str:
        return f"ipc://{self.run_dir()}/{name}.sock"

    def _tcp(self, node: str, port: int | str) -> str:
        host = self._config.node(node).host
        return f"tcp://[{host}]:{port}" if ":" in host else f"tcp://{host}:{port}"


def _ensure_folder(path: Path, mode: int, owner: Owner | None = None) -> Path:
    """Create a folder with this mode; an existing one keeps its mode."""
    try:
        if not path.is_dir():
            resolve(path.parent).mkdir(parents=True, exist_ok=True)
            make_directory(path, mode, owner)
    except OSError as error:
        fault = Fault(
            str(path),
            0,
            f"this directory cannot be created: {error.strerror}; choose another with --state-dir",
        )
        raise ConfigError([fault]) from error
    return path


def _ensure_private_folder(path: Path, owner: Owner) -> Path:
    """Create a folder that only `owner` can open, or check that the existing one belongs to that account."""
    _ensure_folder(path, 0o700, owner)
    if not system.is_owned_by(path, owner.uid):
        fault = Fault(
            str(path),
            0,
            "this socket directory belongs to another user; remove it, or choose a shorter --state-dir",
        )
        raise ConfigError([fault])
    if system.file_mode(path) != 0o700:
        with acting_as(owner):
            system.set_mode(path, 0o700)
    return path
