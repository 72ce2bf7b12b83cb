"""`cs-cluster up --from FILE`: begins a world with what a backup has.

1. This host notes the file and the id of the new cluster in its state folder.
2. One transaction loads the backup into PostgreSQL, which then belongs to that cluster.
3. The nodes of this host get a placement with the id. Those of other hosts copy it.
4. When the cluster runs, `begin_groups` lets each group continue from PostgreSQL. The note is removed.

If it is interrupted, nothing serves before step 3, and the same command continues. After step 3, each `up` of
this host does.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Coroutine
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from connserver.admin.client import Admin
from connserver.cli.output import ChangingText, echo
from connserver.cli.plugin_secrets import warn_if_unreadable
from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Locations

NOTE: Final = "from-backup"
"""The file with the note: the cluster's id, and the path of the backup."""
POLL_INTERVAL_S: Final = 0.2
"""Interval for looking at the groups until all have begun."""
ANSWER_S: Final = 2.0
"""A stop waits for this answer."""


def begin_from(config: ClusterConfig, file: Path, *, quiet: bool) -> None:
    """Steps 1 to 3. ClusterError or StorageError, and nothing is changed, if that is impossible."""
    from connserver.admin.backup.loading import load_as
    from connserver.admin.host.database import database_of_stopped
    from connserver.cli.host.backup import open_backup
    from connserver.cluster.feature_levels import KNOWN
    from connserver.config import Locations
    from gossip.placement.node_folder import NodeFolder
    from gossip.placement.placement import compute, new_cluster_id

    name, groups, file = config.cluster.name, config.cluster.partition_groups, file.absolute()
    folder = config.local.state_dir / name
    cluster_id, former = read_note(folder)
    if _is_placed(folder):
        if former is None:
            raise ClusterError(
                f"the cluster {name!r} has a world already, in {folder}: start it without --from, or write "
                f"another `name` in {config.file}"
            )
        if former != file:
            raise ClusterError(
                f"the cluster {name!r} begins with {former}: continue with `cs-cluster up`, or delete it "
                "with `cs-cluster reset`"
            )
        return
    locations = Locations(config)
    backup = open_backup(file, locations.storage_dir, name)
    if former != file:
        cluster_id = new_cluster_id(secrets.randbits(64))
    with database_of_stopped(config, locations) as dsn:
        note = locations.cluster_dir / NOTE
        earlier_note = note.read_text() if former else ""
        note.write_text(f"{cluster_id}\n{file}")
        text = ChangingText()
        try:
            load_as(
                dsn,
                backup,
                name=name,
                groups=groups,
                cluster_id=cluster_id,
                on_progress=lambda rows: text.show(f"loading {file.name}: {rows:,} objects"),
            )
        except BaseException:
            if earlier_note:  # it has the id of a world that may be loaded already
                note.write_text(earlier_note)
            else:
                note.unlink()
            raise
        finally:
            text.clear()
        warn_if_unreadable(config, dsn)
    placement = compute(name, cluster_id, [node.name for node in config.nodes], groups)
    for node in config.host_nodes:
        with closing(NodeFolder(locations.node_dir(node.name))) as opened:
            opened.keep_level(KNOWN)  # as in every new cluster
            opened.keep_placement(placement)
    if not quiet:
        echo(f"{file} is loaded; the cluster starts.")


def _is_placed(folder: Path) -> bool:
    """Whether a node of this host has a placement, so that it may serve."""
    return any(folder.glob("*/placement"))


def read_note(folder: Path) -> tuple[str, Path | None]:
    """The cluster's id and the backup in the note; "" and None if there is none."""
    try:
        cluster_id, _, file = (folder / NOTE).read_text().partition("\n")
    except FileNotFoundError:
        return "", None
    return cluster_id, Path(file)


def begins_from_backup(config: ClusterConfig) -> Callable[[Any], Coroutine[Any, Any, None]] | None:
    """What must run beside the supervisor: `begin_groups`, or None. ClusterError if none is loaded."""
    folder = config.local.state_dir / config.cluster.name
    _, file = read_note(folder)
    if file is None:
        return None
    if not _is_placed(folder):
        raise ClusterError(
            f"{file} was not loaded completely: repeat `cs-cluster up --from {file}`, or begin an empty "
            "world after `cs-cluster reset`"
        )
    return lambda supervisor: begin_groups(config)


async def begin_groups(config: ClusterConfig) -> None:
    """Let each group continue from PostgreSQL, as `cs-cluster recover` does, and remove the note."""
    from connserver.config import Locations

    locations = Locations(config)
    while not await asyncio.to_thread(_begin, config, locations):
        await asyncio.sleep(POLL_INTERVAL_S)
    (locations.cluster_dir / NOTE).unlink()


def _begin(config: ClusterConfig, locations: Locations) -> bool:
    """Begin the groups that have not begun, as far as their nodes run. Returns whether all have."""
    try:
        with Admin(config, locations) as cluster:
            nodes = cluster.ask_within(ANSWER_S, "status")["nodes"]
            living = {row["name"] for row in nodes if row["state"] == "alive"}
            routes = cluster.ask_within(ANSWER_S, "routes")["routes"]
            begun = [_begin_group(cluster, row["group"], row["replicas"], living) for row in routes]
            return all(begun)
    except ClusterError:
        return False  # the nodes start or stop


def _begin_group(cluster: Admin, group: int, nodes: list[str], living: set[str]) -> bool:
    """The same for one group. A majority must answer: if the group has begun, one of them has its log."""
    able = [node for node in nodes if node in living]
    if len(able) <= len(nodes) // 2:
        return False
    logs = [cluster.ask_within(ANSWER_S, "recover.look", group=group, node=node) for node in able]
    if not any(log["base"] for log in logs):
        cluster.ask_within(ANSWER_S, "recover.begin", group=group, node=able[0], archive=True)
    return any(log["base"] and log["status"] == "normal" for log in logs)
