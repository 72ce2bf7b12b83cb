"""The settings that `cs-cluster check --production` objects to.

A fault must be one for nearly every public game. What a sensible operator may choose on purpose is advice.
"""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import ip_network
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from connserver import system
from connserver.cluster.capacity import suggested_groups
from connserver.config import ClusterConfig, is_one_machine
from connserver.config.reading import Problem
from connserver.util.addresses import is_loopback

FEW_MACHINES: Final = "the failure of one machine stops the game"


def setting_faults(config: ClusterConfig) -> Iterator[Problem]:
    """Yield the settings that endanger players or keep them out."""
    gateway = config.gateway
    if config.auth.provider == "anonymous":
        yield Problem(
            ("auth", "provider"),
            'without a login handler, anyone can log in by name; add `Accounts` and set provider = "plugin", '
            "or use tokens",
        )
    has_entrance = _has_proxy(config) or config.https.domain
    if not has_entrance and gateway.tls_certificate_file is None:
        yield Problem(
            ("gateway", "tls_certificate_file"),
            "credentials travel unencrypted; set domain under [https], or tls_certificate_file and "
            "tls_key_file under [gateway], or list a proxy that terminates TLS in trusted_proxies",
        )
    if not has_entrance and not _is_reachable(config) and any(node.gateways for node in config.nodes):
        yield Problem(
            ("nodes", 0, "gateways"),
            "only this machine can reach the gateways; set domain under [https], listen on 0.0.0.0, or list "
            "your proxy in trusted_proxies under [gateway]",
        )
    if any(ip_network(proxy, strict=False).prefixlen == 0 for proxy in gateway.trusted_proxies):
        yield Problem(
            ("gateway", "trusted_proxies"),
            "any client can forge its address and evade rate limits; list only your proxies",
        )
    if config.rooms.open and config.plugins:  # without plugins, relaying is all that the cluster does
        yield Problem(
            ("rooms", "open"),
            "clients can join and send to any undeclared room, bypassing your plugins; remove open = true "
            "under [rooms]",
        )
    if not is_one_machine(config.nodes) and config.cluster_secret_file is None:
        yield Problem(
            ("cluster", "insecure_network"),
            "anyone who reaches a node controls the cluster; run `cs-cluster keygen`, and remove "
            "insecure_network",
        )


def setting_advice(config: ClusterConfig) -> Iterator[Problem]:
    """Yield the settings that deserve a second look."""
    yield from _data_advice(config)
    yield from _exposure_advice(config)
    for limit in ("logins_per_minute", "new_users_per_hour"):
        if not getattr(config.limits, limit):
            yield Problem(("limits", limit), f"{limit} = 0 lets one address flood the game; remove it")
    if _is_local(config.auth.jwks):
        yield Problem(("auth", "jwks"), "the identity provider is on this machine; check that it is no mock")
    if not config.alerts.webhook_file:
        yield Problem(
            ("alerts", "webhook_file"),
            "alerts are not sent to you; set webhook_file under [alerts] for Discord, Slack or ntfy",
        )
    if not config.alerts.heartbeat_file:
        yield Problem(
            ("alerts", "heartbeat_file"),
            "a dead server cannot report itself; set heartbeat_file under [alerts] for an outside monitor",
        )
    if config.log.level == "debug":
        yield Problem(("log", "level"), 'debug logs are large and can hold players\' data; use level "info"')
    samples = _sample_manifests()
    for index, plugin in enumerate(config.plugins):
        if (plugin.path / "plugin.toml").read_bytes() in samples:
            yield Problem(
                ("plugins", index, "path"),
                f"{plugin.path.name} is a sample plugin; remove it unless your game uses it",
            )


def useful_groups(initial: int, cores: int, machines: int) -> int:
    """The number of groups that suits machines with this many cores each."""
    leaders = machines if machines > 2 else 1  # of two nodes, one has all groups
    return suggested_groups(initial, [cores] * leaders)


def cores_advice(groups: int, useful: int, cores: int, command: str) -> str:
    """Say that `command` would use more of the cluster's `cores`; "" if it has the `useful` groups."""
    if groups >= useful:
        return ""
    return (
        f"the game's handlers can use only {groups} of {cores} CPU cores, one for each partition group; "
        f"before a launch, or once a group gets busy, grow to {useful} groups with `{command}`"
    )


def _data_advice(config: ClusterConfig) -> Iterator[Problem]:
    if len({node.host for node in config.nodes}) < 3:
        copies = "" if config.backup.copy_to else "keep backups elsewhere, or "
        yield Problem(
            ("nodes",),
            f"{FEW_MACHINES}; {copies}grow to three machines with `cs-cluster deploy` or `node invite`",
        )
    if config.replication.durability == "process":
        yield Problem(
            ("replication", "durability"),
            "a power failure loses the last seconds, including purchases, and needs a manual recovery; "
            'remove durability = "process" under [replication]',
        )
    if config.backup.every_hours and not config.backup.copy_to:
        yield Problem(("backup", "copy_to"), "backups are lost with this machine; set copy_to under [backup]")
    if not config.storage.history_days:
        yield Problem(
            ("storage", "history_days"),
            "there is no change history, so an exploit cannot be undone; set history_days under [storage]",
        )
    elif config.storage.dsn and not config.storage.history_max_bytes:
        yield Problem(
            ("storage", "history_max_bytes"),
            "the change history can fill the disk of your PostgreSQL; set history_max_bytes under [storage]",
        )
    if any(map(config.local.state_dir.is_relative_to, system.VOLATILE_DIRECTORIES)):
        yield Problem(
            (), f"the system may delete the game data in {config.local.state_dir}; choose another state_dir"
        )


def _exposure_advice(config: ClusterConfig) -> Iterator[Problem]:
    gateway = config.gateway
    is_bypass_harmful = gateway.tls_certificate_file is None or not gateway.trusted_proxies
    if _has_proxy(config) and _is_reachable(config) and is_bypass_harmful:
        yield Problem(
            ("nodes", 0, "gateways"), "clients may bypass the proxy; admit only the proxy in your firewall"
        )
    if config.https.domain and _is_reachable(config) and not _has_proxy(config):
        yield Problem(
            ("nodes", 0, "gateways"),
            f"other machines reach the gateways without TLS, bypassing {config.https.origin}; listen on "
            "127.0.0.1 unless your clients need that",
        )
    for key in ("allowed_origins", "policy_domains"):
        for origin in getattr(gateway, key):
            if origin in ("*", "file://") or _is_local(origin):
                yield Problem(
                    ("gateway", key), f'"{origin}" admits pages that are not yours; list only your sites'
                )
    for section, listen in (("console", config.console.listen), ("metrics", config.metrics.listen)):
        if listen and not _is_local(f"//{listen}"):
            yield Problem(
                (section, "listen"),
                f"other machines can reach the {section} at {listen}; restrict that port with a firewall",
            )


def _has_proxy(config: ClusterConfig) -> bool:
    return bool(config.gateway.trusted_proxies) or config.gateway.proxy_protocol


def _is_reachable(config: ClusterConfig) -> bool:
    return any(not endpoint.loopback for node in config.nodes for endpoint in node.gateways)


def _is_local(url: str) -> bool:
    return is_loopback(urlsplit(url).hostname or "")


def _sample_manifests() -> set[bytes]:
    package = Path(__file__).parents[3]
    manual = package / "manual" if (package / "manual").is_dir() else package.parent  # a wheel, or a clone
    names = ("bots_native", "chat", "classic_sample", "world", "world_native")  # users add theirs to a clone
    return {file.read_bytes() for name in names for file in manual.glob(f"plugins/{name}/plugin.toml")}
