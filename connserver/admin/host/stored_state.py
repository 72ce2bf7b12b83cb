"""Compares cluster.toml with the state of earlier starts, for `cs-cluster check`.

A running cluster does not notice a change of its file, and would not start again with it.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from connserver.admin.client import Admin
from connserver.admin.host.prerequisites import LAST_FILE, Finding, refuse_renamed_node
from connserver.admin.host.readiness import REPLY_TIMEOUT_S
from connserver.admin.status import refuse_lost_groups
from connserver.cluster.admin_api.status import GetStatus
from connserver.config import ClusterConfig
from connserver.config.differences import listed
from connserver.config.in_force import stored_settings
from connserver.config.shared import nodes_in, shared_text
from connserver.errors import ClusterError, StorageError

if TYPE_CHECKING:
    from gossip.placement.placement import Placement


def state_problem(config: ClusterConfig) -> Finding:
    """A fault and a note about the state folder of this host; each can be ""."""
    folder = config.local.state_dir / config.cluster.name
    if not folder.is_dir():
        return Finding(note=_other_name(config))
    try:
        refuse_renamed_node(config, folder)
    except ClusterError as error:
        return Finding(str(error))
    placement = _placement(folder)
    names = [node.name for node in config.nodes] + _known_nodes(config, folder)
    if placement is None:
        return Finding()
    from gossip.placement.placement import misfit

    fault = misfit(placement, config.cluster.name, names, config.cluster.partition_groups)
    return Finding(fault and f"{fault} (state folder: {folder})")


def missing_nodes_problem(admin: Admin) -> Finding:
    """A fault and a note about nodes of the running cluster that cluster.toml lacks; each can be ""."""
    config = admin.config
    if not (config.local.state_dir / config.cluster.name).is_dir():
        return Finding()
    try:
        status = admin.call(GetStatus(), timeout_s=REPLY_TIMEOUT_S)
    except ClusterError:
        return Finding()  # the cluster does not run on this host
    names = [node.name for node in config.nodes]
    try:
        refuse_lost_groups(status, names)
    except ClusterError as error:
        return Finding(str(error))
    if missing := [node.name for node in status.nodes if node.name not in names]:
        return Finding(
            note=f"`cs-cluster apply` would remove {listed(missing)}, which this file does not list"
        )
    return Finding()


def database_problem(config: ClusterConfig, dsn: str = "") -> Finding:
    """A fault and a note about the cluster that PostgreSQL belongs to; each can be "".

    `dsn`: that of the embedded one, if it runs.
    """
    dsn = dsn or config.storage.dsn
    if not dsn:
        return Finding()
    from connserver.storage.connection import Bounds, connect, storage_errors, whereabouts
    from connserver.storage.tables import own_tables

    name, groups = config.cluster.name, config.cluster.partition_groups
    try:
        with connect(dsn, "check", Bounds()) as connection, storage_errors(dsn):
            if not own_tables(connection):
                return Finding()
            row = connection.execute("SELECT to_jsonb(cluster) FROM cluster").fetchone()
    except StorageError:
        return Finding()  # `storage_problem` reports it
    found = row[0] if row else {}
    where = f"PostgreSQL ({whereabouts(dsn)})"
    if found.get("name", name) != name:
        return Finding(
            f"{where} has the world of cluster {found['name']!r}, not {name!r}: write that `name`, or use "
            "another database"
        )
    if found.get("partition_groups", groups) != groups:
        return Finding(
            f"{where} has a world with partition_groups = {found['partition_groups']}, and cluster.toml has "
            f"{groups}: write that number, which cannot change after the first start"
        )
    placement, owner = _placement(config.local.state_dir / name), found.get("id")
    if owner is None or (placement and placement.cluster_id == owner):
        return Finding()
    text = f"{where} belongs to another cluster with this name (id {owner})"
    if placement is None:
        note = f"{text}, or this host has lost its state. A new cluster waits for `cs-cluster recover --all`"
        return Finding(note=note)
    return Finding(f"{text}: use another database, or see `cs-cluster recover --help`")


def _known_nodes(config: ClusterConfig, folder: Path) -> list[str]:
    """The nodes in the settings in force, if this file is only older than these: then it does not count."""
    text = shared_text(config)
    known = [stored_settings(folder / node.name) for node in config.host_nodes]
    older = [each for each in known if each.file == text and not each.is_edited]
    return [name for each in older for name in nodes_in(each.in_force.text)]


def _placement(folder: Path) -> Placement | None:
    """The placement that a node of this host has stored; None if there is none, or it is damaged."""
    from gossip.placement.node_folder import PLACEMENT_FILE, DamagedFile, stored_placement

    for path in sorted(folder.glob("*/" + PLACEMENT_FILE)):
        try:
            return stored_placement(path.parent)
        except (DamagedFile, OSError):
            continue  # the gossip process reports it, and gets the placement from the others
    return None


def _other_name(config: ClusterConfig) -> str:
    """A note if the last cluster that was started with this file had another name."""
    file, name = str(config.file.absolute()), config.cluster.name
    for path in config.local.state_dir.glob(f"*/{LAST_FILE}"):
        try:
            if path.read_text() == file:
                return (
                    f"`name` was {path.parent.name!r} at the last start with this file. {name!r} begins a "
                    f"new world; the old one stays in {path.parent}"
                )
        except (OSError, ValueError):
            continue
    return ""
