"""The parts of cluster.toml that belong to a cluster on several machines, not to the developer. Pure.

Commands on the servers write them as the cluster grows: the nodes, the initial number of groups, and the DSN.
"""

from __future__ import annotations

import json
import tomllib
from collections.abc import Mapping
from dataclasses import replace
from hashlib import sha256
from typing import Final

import tomlkit

from connserver.admin.backup.settings import for_one_machine
from connserver.config import Endpoint
from connserver.config.active_settings import InForce
from connserver.config.editing import with_settings, with_values

CLUSTER_KEYS: Final = {"cluster": ("partition_groups",), "storage": ("dsn", "dsn_file")}


def settings_digest(text: str) -> str:
    """Return a hash of the developer's part of a cluster.toml, regardless of its layout."""
    try:
        document = tomllib.loads(text)
        for section, keys in CLUSTER_KEYS.items():
            table = document.get(section, {})
            document[section] = {key: value for key, value in table.items() if key not in keys}
        text = json.dumps(document | {"nodes": None}, sort_keys=True, default=str)
    except tomllib.TOMLDecodeError, AttributeError:
        pass  # a damaged file equals no other
    return sha256(text.encode()).hexdigest()


def with_cluster_settings(text: str, deployed: str, active: str) -> str:
    """Give a cluster.toml the nodes of the `active` shared settings, and what it lacks of CLUSTER_KEYS from
    the `deployed` file. Its own values stay, so that a change of them is refused rather than ignored."""
    own = tomllib.loads(text)
    current = tomllib.loads(deployed)
    for section, keys in CLUSTER_KEYS.items():
        values = {key: value for key, value in current.get(section, {}).items() if key in keys}
        if values and not any(map(own.get(section, {}).get, keys)):
            text = with_values(text, section, values)
    written, wanted = (json.dumps({"nodes": each.get("nodes", [])}) for each in (own, json.loads(active)))
    return with_settings(text, written, wanted)


def with_hosts(active: InForce, hosts: Mapping[str, str]) -> InForce:
    """Return the settings in which nodes have these hosts, as do their gateways on the former ones."""
    document = json.loads(active.text)
    moved = [node for node in document["nodes"] if node["name"] in hosts]
    for node in moved:
        host = hosts[node["name"]]
        for index, gateway in enumerate(map(Endpoint.parse, node.get("gateways", ()))):
            if gateway.host == node["host"]:
                node["gateways"][index] = str(replace(gateway, host=host))
        node["host"] = host
    if document == json.loads(active.text):
        return active
    return active.followed_by(json.dumps(document, sort_keys=True))


def with_one_node(text: str) -> str:
    """Replace the nodes of several machines, as `backup extract` writes them, with a local one."""
    nodes = tomllib.loads(for_one_machine(text)[0])["nodes"]
    return tomlkit.dumps(tomllib.loads(text) | {"nodes": nodes})
