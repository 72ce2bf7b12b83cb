"""The configuration of a cluster and of this host.

Start reading at `load_cluster` in `load`. `schema` defines the settings, `reading` converts TOML values to
them, `positions` finds a setting's line for error messages, and `checks` rejects combinations that cannot
work. `local` reads the host's own settings, `machine` identifies its node, `ports` assigns TCP ports, and
`locations` has the paths of files and sockets. `shared`, `active_settings` and `differences` support changing
the settings of a running cluster. Submodules are imported on first use.

Invariant: a process starts only with a configuration that has passed every check.
"""

lazy from connserver.config.checks import is_one_machine
lazy from connserver.config.load import find_secret_file, host_secrets, load_cluster
lazy from connserver.config.local import Overrides
lazy from connserver.config.locations import Locations
lazy from connserver.config.machine import node_of_this_machine
lazy from connserver.config.ports import node_ports, ranges, worker_ports
lazy from connserver.config.schema import (
    AuthConfig,
    BackupConfig,
    ClusterConfig,
    ClusterSection,
    Endpoint,
    GatewayConfig,
    HttpsConfig,
    LocalConfig,
    LogConfig,
    MetricsConfig,
    NodeConfig,
    PluginConfig,
    ReplicationConfig,
    SecretFiles,
    StorageConfig,
    settings_of,
)

__all__ = [
    "AuthConfig",
    "BackupConfig",
    "ClusterConfig",
    "ClusterSection",
    "Endpoint",
    "GatewayConfig",
    "HttpsConfig",
    "LocalConfig",
    "Locations",
    "LogConfig",
    "MetricsConfig",
    "NodeConfig",
    "Overrides",
    "PluginConfig",
    "ReplicationConfig",
    "SecretFiles",
    "StorageConfig",
    "find_secret_file",
    "host_secrets",
    "is_one_machine",
    "load_cluster",
    "node_of_this_machine",
    "node_ports",
    "ranges",
    "settings_of",
    "worker_ports",
]
