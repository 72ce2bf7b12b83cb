"""Checks for combinations of settings that cannot work, each with a message that says what to change.

Invariant: `up` does not start a configuration that is known to fail, or that would be open to other
machines by mistake. If a key already has an error of its own, checks that read it are skipped, so
one mistake is reported once.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Set
from itertools import combinations
from pathlib import Path
from typing import Final

from connserver import system
from connserver.config.ports import node_ports, ranges
from connserver.config.positions import Where
from connserver.config.reading import Problem
from connserver.config.schema import ANY_AUDIENCE, JWT_SHARED, ClusterConfig, Endpoint, NodeConfig
from connserver.limits import MIN_HISTORY_BYTES
from connserver.util.addresses import is_loopback, is_wildcard

MAX_NODES: Final = 64
"""Every gossip process sends heartbeats to every other, which does not scale beyond this many nodes."""
MIN_SECRET_BYTES: Final = 32
"""Minimum length of a shared secret: the output size of HMAC-SHA-256 (RFC 2104, section 3)."""
MAX_SECRET_FILE_BYTES: Final = 65_536
MIN_WORKER_MB: Final = 256
"""The lowest memory limit that leaves a worker room for objects and its reserve."""

_PASSWORD = re.compile(r"(\A|[\s?&])password\s*=|\A\w+://[^/@\s]*:[^/@\s]*@", re.IGNORECASE)

Check = Callable[[ClusterConfig], Iterator[Problem]]


def check_all(config: ClusterConfig, faulty: Set[str]) -> Iterator[Problem]:
    """Run all checks except those that read a key or section named in `faulty`."""
    for needed, check in CHECKS:
        if any(key in faulty or key.split(".")[0] in faulty for key in needed.split()):
            continue
        yield from check(config)


def is_one_machine(nodes: tuple[NodeConfig, ...]) -> bool:
    """Whether all nodes share one loopback address, so that their processes share a file system."""
    return len({node.host for node in nodes}) == 1 and is_loopback(nodes[0].host)


def lacks_secret(config: ClusterConfig) -> bool:
    """Whether the nodes would connect over the network without a secret, and `insecure_network` is off."""
    return not (is_one_machine(config.nodes) or config.cluster.insecure_network or config.cluster_secret_file)


def has_password(dsn: str) -> bool:
    """Whether a DSN contains a password."""
    return _PASSWORD.search(dsn) is not None


def _check_history_budget(config: ClusterConfig) -> Iterator[Problem]:
    if 0 < config.storage.history_max_bytes < MIN_HISTORY_BYTES:
        yield Problem(
            ("storage", "history_max_bytes"),
            f"history_max_bytes is in bytes, and must be 0 or at least {MIN_HISTORY_BYTES}; for 20 GB, write "
            "20_000_000_000",
        )


def _check_node_count(config: ClusterConfig) -> Iterator[Problem]:
    if len(config.nodes) > MAX_NODES:
        yield Problem(
            ("nodes", MAX_NODES), f"{len(config.nodes)} nodes; a cluster can have at most {MAX_NODES}"
        )


def _check_directory_names(config: ClusterConfig) -> Iterator[Problem]:
    names: dict[Where, str] = {("nodes", index, "name"): node.name for index, node in enumerate(config.nodes)}
    for where, name in {("cluster", "name"): config.cluster.name, **names}.items():
        if name and not system.is_safe_relative_path(name):
            yield Problem(where, f"Windows reserves the name {name!r} for a device; choose another name")


def _check_node_names(config: ClusterConfig) -> Iterator[Problem]:
    first: dict[str, int] = {}
    for index, node in enumerate(config.nodes):
        if first.setdefault(node.name, index) != index:
            yield Problem(
                ("nodes", index, "name"), f"two nodes are named {node.name!r}; give each its own name"
            )


def _check_cluster_secret(config: ClusterConfig) -> Iterator[Problem]:
    if not lacks_secret(config):
        return
    for index, node in enumerate(config.nodes):
        if node.host != config.nodes[0].host or not is_loopback(node.host):
            yield Problem(
                ("nodes", index, "host"),
                f"this node is on {node.host}, and connections between machines need a secret; run "
                "`cs-cluster keygen` in this file's directory, and copy cluster.secret to that directory on "
                "all machines",
            )
            return


def _check_wildcard_hosts(config: ClusterConfig) -> Iterator[Problem]:
    for index, node in enumerate(config.nodes):
        if is_wildcard(node.host):
            yield Problem(
                ("nodes", index, "host"),
                f"other nodes cannot connect to {node.host}; use the address of this machine",
            )


def _check_gateway_endpoints(config: ClusterConfig) -> Iterator[Problem]:
    listening = [
        (node, gateway, ("nodes", index, "gateways", position))
        for index, node in enumerate(config.nodes)
        for position, gateway in enumerate(node.gateways)
    ]
    for (first_node, first, _), (second_node, second, where) in combinations(listening, 2):
        same_host = first.host == second.host or is_wildcard(first.host) or is_wildcard(second.host)
        if first.port == second.port and same_host and _same_machine(first_node, second_node):
            yield Problem(
                where,
                f"{first} is already used by a gateway of node {first_node.name}; choose another port",
            )


def _check_sql_views(config: ClusterConfig) -> Iterator[Problem]:
    if config.storage.sql_views and config.storage.idle_s:
        yield Problem(
            ("storage", "sql_views"),
            "the SQL views poll the database, so it can never suspend; remove `idle_s` or `sql_views`",
        )


def _check_metrics_endpoint(config: ClusterConfig) -> Iterator[Problem]:
    return _check_host_endpoint(config, "metrics", config.metrics.listen, "metrics")


def _check_console_endpoint(config: ClusterConfig) -> Iterator[Problem]:
    listen = config.console.listen
    yield from _check_host_endpoint(config, "console", listen, "the console")
    if listen and listen == config.metrics.listen:
        yield Problem(("console", "listen"), f"{listen} is already used for metrics; choose another port")
    if listen and not Endpoint.parse(listen).loopback and config.gateway.tls_certificate_file is None:
        yield Problem(
            ("console", "listen"),
            f"other machines reach {listen}, so the console needs TLS there: set tls_certificate_file and "
            "tls_key_file, or leave `listen` empty and use the console through ssh",
        )


def _check_host_endpoint(config: ClusterConfig, section: str, listen: str, what: str) -> Iterator[Problem]:
    """Check that a host-wide listen address is not otherwise in use. `what` names its purpose."""
    if not listen:
        return
    own = Endpoint.parse(listen)
    for node in config.nodes:
        is_on_this_host = config.local.node in (None, node.name)
        if not is_on_this_host:
            continue
        for gateway in node.gateways:
            same_host = own.host == gateway.host or is_wildcard(own.host) or is_wildcard(gateway.host)
            if own.port == gateway.port and same_host:
                yield Problem(
                    (section, "listen"),
                    f"the address for {what}, {own}, is already used by a gateway of node {node.name}; "
                    "choose another port",
                )
        if is_one_machine(config.nodes):
            continue  # its processes use Unix sockets
        if own.port in node_ports(config, node.name) and (own.host == node.host or is_wildcard(own.host)):
            yield Problem(
                (section, "listen"),
                f"the address for {what}, {own}, is already used by node {node.name}, which needs the ports "
                f"{ranges(node_ports(config, node.name))}; choose another port",
            )


def _same_machine(first: NodeConfig, second: NodeConfig) -> bool:
    return first.host == second.host or (is_loopback(first.host) and is_loopback(second.host))


def _check_gossip_ports(config: ClusterConfig) -> Iterator[Problem]:
    """Nodes on several machines need two TCP ports each; on one machine they use unix sockets."""
    if is_one_machine(config.nodes):
        return
    for index, node in enumerate(config.nodes):
        ports = {node.gossip_port, node.gossip_port + 1}
        for other in config.nodes[:index]:
            if other.host == node.host and ports & {other.gossip_port, other.gossip_port + 1}:
                yield Problem(
                    ("nodes", index, "gossip_port"),
                    f"the gossip ports of nodes {other.name} and {node.name} on {node.host} overlap: each "
                    "node uses gossip_port and the next one; choose another gossip_port",
                )
        for gateway in node.gateways:
            if gateway.port in ports and (gateway.host == node.host or is_wildcard(gateway.host)):
                yield Problem(
                    ("nodes", index, "gossip_port"),
                    f"the gateway on {gateway} uses a gossip port of this node, which are "
                    f"{node.gossip_port} and {node.gossip_port + 1}; choose another port for one of them",
                )


def _check_anonymous_logins(config: ClusterConfig) -> Iterator[Problem]:
    if config.auth.provider != "anonymous" or config.auth.allow_anonymous:
        return
    for index, node in enumerate(config.nodes):
        for position, gateway in enumerate(node.gateways):
            if not gateway.loopback:
                yield Problem(
                    ("nodes", index, "gateways", position),
                    f"{gateway} can be reached from other machines, and anyone can log in without a "
                    "password; choose another provider under [auth], or write allow_anonymous = true there",
                )
    if config.https.domain:
        yield Problem(
            ("https", "domain"),
            f"the internet reaches {config.https.domain}, and anyone can log in without a password; choose "
            "another provider under [auth], or write allow_anonymous = true there",
        )
    if config.gateway.trusted_proxies and all(
        endpoint.loopback for node in config.nodes for endpoint in node.gateways
    ):
        yield Problem(
            ("gateway", "trusted_proxies"),
            "other machines reach the gateways through these proxies, and anyone can log in without a "
            "password; choose another provider under [auth], or write allow_anonymous = true there",
        )


def _check_token_key(config: ClusterConfig) -> Iterator[Problem]:
    auth = config.auth
    if auth.provider in ("hmac", "jwt") and auth.secret_file is None and not auth.jwks:
        more = "jwks or " if auth.provider == "jwt" else ""
        yield Problem(
            ("auth", "provider"),
            f"provider {auth.provider!r} needs the key that verifies tokens: set {more}secret_file here or "
            "auth_secret_file under [secrets] in local.toml, or set CS_AUTH_SECRET_FILE",
        )
    elif auth.jwks and auth.secret_file is not None:
        yield Problem(
            ("auth", "jwks"),
            f"there are also keys in {auth.secret_file}; remove jwks, or do not set that file",
        )


def _check_audience(config: ClusterConfig) -> Iterator[Problem]:
    """Public keys can be a shared provider's, whether they come from a URL or from a file."""
    auth = config.auth
    has_public_keys = auth.jwks or {*auth.jwt_algorithms}.isdisjoint(JWT_SHARED)
    if auth.provider != "jwt" or not has_public_keys or not auth.jwt_algorithms:
        return
    if auth.jwt_audience not in (None, "", ANY_AUDIENCE):
        return
    where = ("auth", "jwks" if auth.jwks else "provider")
    if auth.jwt_audience is None:
        yield Problem(
            where,
            "tokens that the provider signs for other applications would be accepted here; set jwt_audience "
            "to the `aud` of your game's tokens. If they have none, and the issuer serves only your game, "
            'write jwt_audience = "*", or "" until an upgrade from 0.9.0 is finished',
        )
    elif auth.jwks.startswith("https:") and not auth.jwt_issuer:
        yield Problem(
            where, "the tokens of all the provider's customers would be accepted here; set jwt_issuer"
        )


def _check_jwt_algorithms(config: ClusterConfig) -> Iterator[Problem]:
    if config.auth.provider != "jwt":
        return
    shared = [name in JWT_SHARED for name in config.auth.jwt_algorithms]
    if not shared:
        yield Problem(("auth", "jwt_algorithms"), "the list is empty, so no token is accepted; add HS256")
    elif any(shared) and not all(shared):
        yield Problem(
            ("auth", "jwt_algorithms"),
            "algorithms with a shared secret (HS…) and with a public key cannot be mixed, because anyone who "
            "has the public key could sign tokens with it; remove one of the two types",
        )
    elif any(shared) and config.auth.jwks:
        yield Problem(
            ("auth", "jwt_algorithms"),
            "HS… needs a shared secret, and jwks has public keys; list the algorithm that the provider signs "
            "with, such as RS256",
        )


def _check_plugin_provider(config: ClusterConfig) -> Iterator[Problem]:
    if config.auth.provider == "plugin" and not config.plugins:
        yield Problem(
            ("auth", "provider"),
            "provider 'plugin' needs a [[plugins]] section with the plugin that checks logins",
        )
    elif config.auth.provider == "plugin" and all(plugin.groups != "all" for plugin in config.plugins):
        yield Problem(
            ("auth", "provider"),
            "provider 'plugin' runs in the partition group of each user; write groups = \"all\" there",
        )


def _check_tls_files(config: ClusterConfig) -> Iterator[Problem]:
    certificate, key = config.gateway.tls_certificate_file, config.gateway.tls_key_file
    if certificate is not None and key is None:
        yield Problem(("gateway", "tls_certificate_file"), "tls_certificate_file needs tls_key_file; add it")
    if key is not None and certificate is None:
        yield Problem(("gateway", "tls_key_file"), "tls_key_file needs tls_certificate_file; add it")


def _check_https_ports(config: ClusterConfig) -> Iterator[Problem]:
    https = config.https
    if not https.domain:
        return
    if not any(node.gateways for node in config.nodes):
        yield Problem(("https", "domain"), "no node has `gateways`, so nothing could serve this domain")
    if https.port == https.http_port:
        yield Problem(("https", "port"), "port and http_port are the same; choose another port for one")
    needed = {https.port, https.http_port} if config.obtains_certificate else {https.port}
    for index, node in enumerate(config.nodes):
        for position, gateway in enumerate(node.gateways):
            if gateway.port in needed:
                yield Problem(
                    ("nodes", index, "gateways", position),
                    f"port {gateway.port} serves {https.domain} for all gateways; give this gateway another "
                    "port of its own, such as 127.0.0.1:9000",
                )


def _check_backup_schedule(config: ClusterConfig) -> Iterator[Problem]:
    if config.backup.copy_to and not config.backup.every_hours:
        yield Problem(("backup", "copy_to"), "every_hours = 0 leaves no backups to copy; remove that line")


def _check_alert_files(config: ClusterConfig) -> Iterator[Problem]:
    for key in ("webhook_file", "heartbeat_file"):
        if (file := getattr(config.alerts, key)) and {"http:", "https:"} & {*file.parts}:
            yield Problem(("alerts", key), f"the URL is a secret; save it in a file, and name that in {key}")


def _check_static_files(config: ClusterConfig) -> Iterator[Problem]:
    for key in ("fallback_page", "file_headers"):
        if config.gateway.files is None and getattr(config.gateway, key):
            yield Problem(
                ("gateway", key), f'{key} applies only to static files; add files = "web", or remove it'
            )


def _check_login_limit(config: ClusterConfig) -> Iterator[Problem]:
    if config.limits.login_message_bytes > config.limits.message_bytes:
        yield Problem(
            ("limits", "login_message_bytes"), "login_message_bytes must not be larger than message_bytes"
        )


def _check_rate_limit(config: ClusterConfig) -> Iterator[Problem]:
    limits = config.limits
    if limits.bytes_per_s * limits.burst < limits.message_bytes:
        yield Problem(
            ("limits", "bytes_per_s"),
            f"bytes_per_s × burst is {limits.bytes_per_s * limits.burst}, so a message of "
            f"message_bytes ({limits.message_bytes}) could never be received; raise bytes_per_s or burst",
        )


def _check_unsent_limit(config: ClusterConfig) -> Iterator[Problem]:
    if config.limits.unsent_bytes < config.limits.message_bytes:
        yield Problem(
            ("limits", "unsent_bytes"),
            "unsent_bytes must be at least message_bytes; otherwise one message could disconnect its "
            "receiver",
        )


def _check_connection_limit(config: ClusterConfig) -> Iterator[Problem]:
    if config.limits.connections_per_address > config.limits.connections:
        yield Problem(
            ("limits", "connections_per_address"),
            "connections_per_address must not be larger than connections",
        )


def _check_memory_limit(config: ClusterConfig) -> Iterator[Problem]:
    limit = config.limits.worker_memory_mb
    if limit != "auto" and 0 < limit < MIN_WORKER_MB:
        yield Problem(
            ("limits", "worker_memory_mb"),
            f"worker_memory_mb must be at least {MIN_WORKER_MB}, or 0 for no limit",
        )


def _check_plugin_paths(config: ClusterConfig) -> Iterator[Problem]:
    seen: set[Path] = set()
    for index, plugin in enumerate(config.plugins):
        where = ("plugins", index, "path")
        if plugin.path in seen:
            yield Problem(
                where, f"{plugin.path} is listed twice; write one [[plugins]] section with all its groups"
            )
        elif not os.path.isdir(plugin.path):  # noqa: PTH112 - False, too, without permission
            yield Problem(where, f"there is no directory {plugin.path}; correct the path")
        elif not os.path.isfile(plugin.path / "plugin.toml"):  # noqa: PTH113
            yield Problem(where, f"{plugin.path} is not a plugin: it has no plugin.toml")
        seen.add(plugin.path)


def _check_plugin_groups(config: ClusterConfig) -> Iterator[Problem]:
    groups = config.cluster.partition_groups
    for index, plugin in enumerate(config.plugins):
        for position, group in enumerate(() if plugin.groups == "all" else plugin.groups):
            if not 0 <= group < groups:
                yield Problem(
                    ("plugins", index, "groups", position),
                    f"there is no group {group}; with partition_groups = {groups} they are 0 to {groups - 1}",
                )


def _check_dsn(config: ClusterConfig) -> Iterator[Problem]:
    dsn = config.storage.dsn
    from_file = config.storage.dsn_file is not None
    if has_password(dsn) and not from_file:
        yield Problem(
            ("storage", "dsn"),
            "a password must not be in this file; write the whole DSN into a separate file and set its "
            "path as dsn_file under [secrets] in local.toml or in CS_DSN_FILE",
        )
    if "\0" in dsn or "\n" in dsn:
        yield Problem(("storage", "dsn"), "the DSN must be one line")


def _check_shared_storage(config: ClusterConfig) -> Iterator[Problem]:
    if config.storage.dsn or (system.HAS_UNIX_SOCKETS and not config.cluster.insecure_network):
        return
    for index, node in enumerate(config.nodes):
        if node.host != config.nodes[0].host:
            yield Problem(
                ("nodes", index, "host"),
                f"this node is on {node.host} and others on {config.nodes[0].host}, so they need a "
                "PostgreSQL that all of them can reach (on Windows or with insecure_network, the embedded "
                "one serves one machine); write its dsn under [storage], or "
                "move a running cluster there with `cs-cluster storage move`",
            )
            return


CHECKS: Final[tuple[tuple[str, Check], ...]] = (
    ("nodes", _check_node_count),
    ("storage.history_max_bytes", _check_history_budget),
    ("nodes.name", _check_directory_names),
    ("nodes.name", _check_node_names),
    ("nodes.host cluster.insecure_network secrets.cluster_secret_file", _check_cluster_secret),
    ("nodes.host", _check_wildcard_hosts),
    ("nodes.host nodes.gateways", _check_gateway_endpoints),
    ("nodes.name nodes.host nodes.gossip_port nodes.gateways metrics.listen", _check_metrics_endpoint),
    (
        "nodes.name nodes.host nodes.gossip_port nodes.gateways metrics.listen console.listen "
        "gateway.tls_certificate_file secrets.tls_certificate_file",
        _check_console_endpoint,
    ),
    ("nodes.host nodes.gossip_port nodes.gateways", _check_gossip_ports),
    ("nodes.gateways gateway.trusted_proxies auth.provider auth.allow_anonymous", _check_anonymous_logins),
    ("auth.provider auth.secret_file auth.jwks secrets.auth_secret_file", _check_token_key),
    ("auth.provider auth.jwt_algorithms auth.jwks", _check_jwt_algorithms),
    ("auth.provider auth.jwt_algorithms auth.jwks auth.jwt_issuer auth.jwt_audience", _check_audience),
    ("auth.provider plugins plugins.groups", _check_plugin_provider),
    (
        "gateway.tls_certificate_file gateway.tls_key_file secrets.tls_certificate_file secrets.tls_key_file",
        _check_tls_files,
    ),
    ("nodes.gateways https.domain https.port https.http_port", _check_https_ports),
    ("backup.every_hours", _check_backup_schedule),
    ("alerts.webhook_file alerts.heartbeat_file", _check_alert_files),
    ("gateway.files", _check_static_files),
    ("storage.sql_views storage.idle_s", _check_sql_views),
    ("limits.message_bytes limits.login_message_bytes", _check_login_limit),
    ("limits.message_bytes limits.bytes_per_s limits.burst", _check_rate_limit),
    ("limits.message_bytes limits.unsent_bytes", _check_unsent_limit),
    ("limits.connections limits.connections_per_address", _check_connection_limit),
    ("limits.worker_memory_mb", _check_memory_limit),
    ("plugins.path", _check_plugin_paths),
    ("plugins.groups cluster.partition_groups", _check_plugin_groups),
    ("storage.dsn storage.dsn_file secrets.dsn_file", _check_dsn),
    ("nodes.host storage.dsn storage.dsn_file secrets.dsn_file", _check_shared_storage),
)
"""Each check with the keys that it reads."""
