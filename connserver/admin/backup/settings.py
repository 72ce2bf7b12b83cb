"""The cluster.toml in a backup, and its adaptation to the machine that restores it. Pure.

The text is generated from the settings rather than copied, because the comments of a file can hold passwords.

Invariant: a cluster.toml that `up --from` writes names no other machine or database.
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Final

import tomlkit

from connserver.config import ClusterConfig
from connserver.config.schema import OPT_OUTS, Endpoint
from connserver.config.shared import shared_text
from connserver.util.addresses import is_loopback, is_wildcard

LOOPBACK: Final = "127.0.0.1"

_SECRET_OPTION = re.compile("password|secret|scram")


def settings_text(config: ClusterConfig) -> str:
    """Return a cluster.toml with the settings that are not defaults. Secrets appear only as file names."""
    shared = json.loads(shared_text(config))
    cluster = {"name": config.cluster.name, "partition_groups": config.cluster.partition_groups}
    document = {"cluster": cluster | shared.pop("cluster", {}), **shared}
    for setting in config.local.opt_outs or ():
        section, _, key = setting.partition(".")
        document.setdefault(section, {}).setdefault(key, OPT_OUTS[setting])
    if config.cluster.insecure_network:
        document["cluster"]["insecure_network"] = True
    if config.storage.dsn and config.storage.dsn_file is None:
        document.setdefault("storage", {})["dsn"] = _without_secrets(config.storage.dsn)
    for section, key, path in (
        ("storage", "dsn_file", config.storage.dsn_file),
        ("auth", "secret_file", config.auth.secret_file),
        ("gateway", "tls_certificate_file", config.gateway.tls_certificate_file),
        ("gateway", "tls_key_file", config.gateway.tls_key_file),
    ):
        if path is not None:
            document.setdefault(section, {})[key] = _as_written(path, config.file.parent)
    return tomlkit.dumps(document)


def _as_written(path: Path, base: Path) -> str:
    return (path.relative_to(base) if path.is_relative_to(base) else path).as_posix()


def _without_secrets(dsn: str) -> str:
    """cluster.toml cannot have `password`, but libpq has other secret options, such as `sslpassword`."""
    from psycopg.conninfo import conninfo_to_dict, make_conninfo

    options = conninfo_to_dict(dsn)
    public = {key: value for key, value in options.items() if not _SECRET_OPTION.search(key)}
    return dsn if public == options else make_conninfo("", **public)


def for_one_machine(text: str) -> tuple[str, list[str]]:
    """Remove the database, other machines, domain, [backup] and alerts from the settings, and say so.

    The original cluster may still be running, and a restored copy must not contact any part of it.
    """
    document = tomlkit.parse(text).unwrap()
    notes = []
    storage = document.get("storage", {})
    if "dsn" in storage or "dsn_file" in storage:
        storage.pop("dsn", None)
        storage.pop("dsn_file", None)
        notes.append("the embedded PostgreSQL instead of the external one")
    if domain := document.pop("https", {}).get("domain"):
        notes.append(f"no domain instead of {domain}")
    backup = document.pop("backup", {})
    if backup.get("directory") or backup.get("copy_to"):
        notes.append("backups only in this machine's state directory")
    if document.pop("alerts", {}):
        notes.append("no webhook or heartbeat")
    nodes = document.get("nodes", [])
    if not all(is_loopback(node.get("host", LOOPBACK)) for node in nodes):
        node = next((node for node in nodes if node.get("gateways")), nodes[0])
        gateways = list(dict.fromkeys(map(_local_address, node.get("gateways", ()))))
        document["nodes"] = [{"name": node["name"], "gateways": gateways}]
        for section in (document.get("metrics", {}), document.get("console", {})):
            if section.get("listen"):
                section["listen"] = _local_address(section["listen"])
        notes.append(f"one node on this machine, at {' and '.join(gateways) or LOOPBACK}")
    return tomlkit.dumps({name: section for name, section in document.items() if section}), notes


def _local_address(address: str) -> str:
    endpoint = Endpoint.parse(address)
    return address if is_wildcard(endpoint.host) else str(Endpoint(LOOPBACK, endpoint.port))
