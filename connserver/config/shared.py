"""Serializes the settings that all nodes share: the structure of cluster.toml as one JSON string.

Each host combines this string with its own settings: local.toml, the paths of secret files, and the directory
of cluster.toml, which plugin paths are relative to. The cluster's identity is not included, nor is the DSN,
which may contain a password.

Defaults are omitted and unknown keys are ignored, so that two releases can exchange the string. For the
exceptions, see `OPT_OUTS`.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import Field, fields, replace
from hashlib import blake2b
from pathlib import Path
from typing import Any, Final, get_args

from connserver.config.changes import Change, change_of
from connserver.config.differences import Difference, differences
from connserver.config.reading import Reader
from connserver.config.schema import CLUSTER_SECTIONS, HOST_KEYS, OPT_OUTS, ClusterConfig, Endpoint
from connserver.protocol.introspection import hints_of

NOT_SHARED: Final = frozenset({"file", "local"})


def shared_text(config: ClusterConfig) -> str:
    """Serialize a configuration's shared settings. Equal strings mean equal settings."""
    for key, value in config.local.replaced:
        config = config.with_setting(key, value)
    document = {name: _document(config, section, getattr(config, name)) for name, section in _sections()}
    return json.dumps({name: value for name, value in document.items() if value}, sort_keys=True)


def with_shared(config: ClusterConfig, text: str) -> ClusterConfig:
    """Return this host's configuration with the shared settings in `text`. Raises ValueError if invalid."""
    try:
        document = json.loads(text)
        hints = hints_of(ClusterConfig)
        known = {
            name: _drop_unknown(hints[name], document[name]) for name, _ in _sections() if name in document
        }
    except TypeError, AttributeError, RecursionError:
        known = {}
    if "nodes" not in known:
        raise ValueError("these are not valid cluster settings")
    reader = Reader(config.file.parent)
    read = reader.document(known)
    if reader.problems:
        raise ValueError("; ".join(problem.message for problem in reader.problems))
    default = ClusterConfig()
    merged = config
    replaced = []
    for name, section in _sections():
        new = read.get(name, getattr(default, name))
        own = getattr(config, name)
        if not isinstance(new, tuple):
            host_keys = [item.name for item in fields(own) if not _is_shared(section, item)]
            new = replace(new, **{key: getattr(own, key) for key in host_keys})
        merged = replace(merged, **{name: new})
    for key, _ in config.local.replaced:
        replaced.append((key, merged.setting(key)))
        merged = merged.with_setting(key, config.setting(key))
    explicit = tuple(written_opt_out_keys(known))
    for key in config.local.opt_outs or ():
        if key not in explicit:
            merged = merged.with_setting(key, OPT_OUTS[key])
    return replace(merged, local=replace(config.local, replaced=tuple(replaced), explicit=explicit))


def written_opt_out_keys(document: Mapping[str, Any]) -> Iterator[str]:
    """Yield the keys of OPT_OUTS that a parsed cluster.toml, or parsed shared settings, set to any value."""
    for key in OPT_OUTS:
        section, _, name = key.partition(".")
        table = document.get(section)
        if isinstance(table, dict) and name in table:
            yield key


def changes(old: str, new: str) -> list[Difference]:
    """Return the differences between two serialized settings."""
    return differences(with_shared(ClusterConfig(), old), with_shared(ClusterConfig(), new))


def nodes_in(text: str) -> tuple[str, ...]:
    """Return the node names in serialized settings."""
    return tuple(node["name"] for node in json.loads(text)["nodes"]) if text else ()


def address_in(text: str, name: str) -> tuple[str | None, int | None] | None:
    """Return a node's `host` and `gossip_port` in serialized settings, or None if it is not listed."""
    nodes = json.loads(text)["nodes"] if text else ()
    return next(((node.get("host"), node.get("gossip_port")) for node in nodes if node["name"] == name), None)


def leaving_in(text: str) -> frozenset[str]:
    """Return the nodes in serialized settings that must hand off their groups."""
    return (
        frozenset(node["name"] for node in json.loads(text)["nodes"] if node.get("leaving"))
        if text
        else frozenset()
    )


def removing_in(text: str) -> tuple[str, ...]:
    """Return the nodes in serialized settings that leave the cluster once they have no groups."""
    nodes = json.loads(text)["nodes"] if text else ()
    return tuple(node["name"] for node in nodes if node.get("leaving") and node.get("removing"))


def without_node_in(text: str, name: str) -> str:
    """Return serialized settings without a node. Keys that only a later release knows are kept."""
    document = json.loads(text)
    document["nodes"] = [node for node in document["nodes"] if node["name"] != name]
    return json.dumps(document, sort_keys=True)


def holders_in(text: str) -> frozenset[str]:
    """Return the nodes in serialized settings that may host groups."""
    return frozenset(nodes_in(text)) - leaving_in(text)


def read_at_start(config: ClusterConfig) -> str:
    """Serialize only the shared settings that take a restart to apply."""
    nodes = tuple(replace(node, leaving=False, removing=False) for node in config.nodes)
    return shared_text(replace(config, nodes=nodes))


def digest_of(text: str) -> str:
    """Return a hash of serialized settings, as 16 hex digits."""
    return blake2b(text.encode(), digest_size=8, person=b"connserver").hexdigest()


def _sections() -> Iterator[tuple[str, Field[Any]]]:
    return ((section.name, section) for section in fields(ClusterConfig) if section.name not in NOT_SHARED)


def _is_shared(section: Field[Any], item: Field[Any]) -> bool:
    is_of_cluster = section.name in CLUSTER_SECTIONS and change_of(item, section) is Change.STOPPED
    return item.name not in HOST_KEYS and not is_of_cluster


def _document(config: ClusterConfig, section: Field[Any], value: Any) -> Any:
    """Convert a section, or a list of tables, to its form in cluster.toml."""
    if isinstance(value, tuple):
        return [_document(config, section, table) for table in value]
    document = {}
    for item in fields(value):
        key = f"{section.name}.{item.name}"
        setting = getattr(value, item.name)
        is_opt_out = key in OPT_OUTS and setting == OPT_OUTS[key]
        is_set = setting != item.default or key in config.local.explicit
        if _is_shared(section, item) and is_set and not is_opt_out:
            document[item.name] = _to_toml_value(config, setting)
    return document


def _to_toml_value(config: ClusterConfig, value: Any) -> Any:
    """Convert a value to its form in cluster.toml."""
    if isinstance(value, tuple):
        return [_to_toml_value(config, item) for item in value]
    if isinstance(value, Path) and value.is_relative_to(config.file.parent):
        value = value.relative_to(config.file.parent)
    if isinstance(value, Path):
        return value.as_posix()
    return str(value) if isinstance(value, Endpoint) else value


def _drop_unknown(hint: Any, document: Any) -> Any:
    """Drop the keys that only a later release knows."""
    if isinstance(document, list):
        return [_drop_unknown(get_args(hint)[0], table) for table in document]
    names = {item.name for item in fields(hint)}
    return {name: value for name, value in document.items() if name in names}
