"""Commands that the gossip process of a node executes for one of its replicas: handoff and `recover`. One
says what the node needs.

Invariant: a new era begins only if this node knows of no majority that still has the log, because entries
that only the other replicas have are lost with it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Protocol

from connserver.cluster.arguments import Arguments, argument
from connserver.errors import ClusterError
from connserver.protocol.records import Number
from gossip.admin import replica_status
from gossip.admin.arguments import flag_argument, name_argument
from gossip.admin.requests import ReplicaCommands
from gossip.consensus.protocol import ConfigId, ReplicaNodes
from gossip.consensus.replica import ReplicaStatus
from gossip.membership.cluster_state import ClusterState
from gossip.placement.moves import REPLICAS
from gossip.placement.placement import ABLE, CLUSTER_ID
from gossip.routing.table import table

ReplicaConfig = tuple[Number, Number, tuple[str, ...]]
"""An era, the number of a configuration, and its nodes."""


class Log(Protocol):
    """What these commands need of this node's replicas."""

    def status(self, group: int) -> ReplicaStatus | None:
        """The state of this node's replica of a group; None if it has none."""

    def resign(self, group: int, target: str | None) -> str:
        """Begin a handoff. Returns why that is impossible, or ""."""

    def usage(self) -> dict[str, int]:
        """How large the node's log is, and how much room its disk and memory have."""

    def learn_config(self, group: int, since: ConfigId, nodes: ReplicaNodes) -> None:
        """A group has been on these nodes since this configuration."""

    def begin_era(self, group: int, base: int | None, above: tuple[int, int]) -> str:
        """Begin an era and a view greater than `above`, with this node's log or after op `base` of the
        archive.

        Returns why that is impossible, or "".
        """


class Archive(Protocol):
    """What these commands need of PostgreSQL; see `ArchiveEras`."""

    def state(self, group: int) -> dict[str, Any]:
        """The state of a group in the archive."""

    def world(self) -> dict[str, Any]:
        """From which worlds the whole cluster can continue."""

    def take_over(self, owner: str | None, empty: list[int], back: bool = False) -> dict[str, Any]:
        """Take the archive from the cluster `owner`, and empty groups in it."""


def replica_commands(
    node: str, cluster: Callable[[], ClusterState], log: Log, archive: Archive
) -> ReplicaCommands:
    """The commands of the gossip process of `node`."""
    commands = _Commands(node, cluster, log, archive)
    return {
        "failover": (frozenset({"to"}), commands.failover),
        "node.usage": (frozenset(), lambda group, arguments, now: log.usage()),
        "recover.look": (frozenset(), commands.look),
        "recover.world": (frozenset(), lambda group, arguments, now: archive.world()),
        "recover.take": (frozenset({"owner", "empty", "back"}), commands.take),
        "recover.begin": (frozenset({"archive", "above", "roster"}), commands.begin),
    }


class _Commands:
    def __init__(
        self,
        node: str,
        cluster: Callable[[], ClusterState],
        log: Log,
        archive: Archive,
    ) -> None:
        self._node = node
        self._cluster = cluster
        self._log = log
        self._archive = archive

    def failover(self, group: int, arguments: Arguments, now: float) -> dict[str, Any]:
        """Hand the group over to the node `to`, or to any with a ready worker."""
        replica = self._status(group)
        target = name_argument(arguments, "to")
        if len(replica.placement) == 1:
            raise ClusterError(
                f"group {group} has only one replica, on {self._node}, and cannot be handed over"
            )
        if target == self._node and replica.primary == self._node:
            raise ClusterError(f"{target} is primary of group {group} already")
        refusal = self._log.resign(group, target)
        if refusal:
            raise ClusterError(refusal)
        return {"group": group, "from": self._node, "view": replica.view}

    def look(self, group: int, arguments: Arguments, now: float) -> dict[str, Any]:
        """The state of this node's replica and of the archive."""
        replica = self._status(group)
        return {
            "node": self._node,
            "era": replica.era,
            "view": replica.view,
            "log_view": replica.log_view,
            "status": replica.status.value,
            "head": replica.head,
            "commit": replica.commit,
            "base": replica.base,
            "problem": replica.problem,
            "archive": self._archive.state(group),
        }

    def take(self, group: int, arguments: Arguments, now: float) -> dict[str, Any]:
        """Take the archive from the cluster `owner` (None: it is this one's already), and empty the groups
        `empty` in it, which their workers then write again. With `back`, all groups go back to the last
        moment that they have in common.

        Returns {state: "asked"} until it is done; repeat the command.
        """
        owner = arguments.get("owner")
        if owner is not None and owner != "" and not CLUSTER_ID.fullmatch(str(owner)):
            raise ClusterError("`owner` must be the id of a cluster")
        empty = argument(arguments, "empty", list[int], "a list of groups")
        return self._archive.take_over(owner, empty, flag_argument(arguments, "back"))

    def begin(self, group: int, arguments: Arguments, now: float) -> dict[str, Any]:
        """Begin a new era with this node's log or, with `archive`, from the archive.

        `above`: the highest era and view known of any node, so that no number is used twice. `roster`: where
        the group is, and since when; this node may have been started too recently to know it. Returns
        {state: "asked"} while the archive is being read; then repeat the command.
        """
        what = "an era, a number and one or three nodes"
        roster = argument(arguments, "roster", ReplicaConfig | None, what)
        if roster:
            if len(roster[2]) not in (1, REPLICAS) or len({*roster[2]}) < len(roster[2]):
                raise ValueError(f"`roster` must be {what}")
            self._log.learn_config(group, roster[:2], roster[2])
        replica = self._status(group)
        from_archive = flag_argument(arguments, "archive")
        era, view = argument(arguments, "above", tuple[Number, Number] | None, "an era and a view") or (0, 0)
        archived = self._archive.state(group)
        if archived["state"] == "asked":
            return archived
        known = archived["state"] == "known"
        if from_archive and not known:
            raise ClusterError(f"the archive of group {group} cannot be read: {archived['error']}")
        fits = not known or _fits(replica, archived)
        if known and archived["is_foreign"]:
            return {"state": "asked"}  # what was read is older than the takeover
        able = self._able(group)
        is_later = era > replica.era  # another copy was in a later era, so the majority is not served
        if len(able) > len(replica.placement) // 2 and (fits if from_archive else not is_later):
            raise ClusterError(
                f"a majority of group {group} has its log ({', '.join(able)}): there is nothing to recover"
            )
        if not from_archive and not fits:
            raise ClusterError(
                f"the archive of group {group} (op {archived['op']}, era {archived['era']}) does not fit the "
                f"log of {self._node} (op {replica.head}, era {replica.era}): go on from the archive"
            )
        above = (max(era, archived["era"]), max(view, archived["view"])) if known else (era, view)
        refusal = self._log.begin_era(group, archived["op"] if from_archive else None, above)
        if refusal:
            raise ClusterError(refusal)
        return {"group": group, "node": self._node, "era": self._status(group).era}

    def _status(self, group: int) -> ReplicaStatus:
        replica = self._log.status(group)
        if replica is None:
            raise ClusterError(f"{self._node} has no replica of group {group} yet: see `cs-cluster status`")
        return replica

    def _able(self, group: int) -> list[str]:
        """Living nodes whose replica has the log."""
        cluster = self._cluster()
        rows = replica_status.positions(cluster, table(cluster)[group])
        return [name for name, row in rows.items() if row.status in ABLE]


def _fits(replica: ReplicaStatus, archived: Mapping[str, Any]) -> bool:
    """Whether the log surely contains everything that the archive has, so that an era can continue with it.

    What was archived in a view was committed, so it is in every log of that view or a later one.
    """
    if archived["era"] != replica.era:
        return bool(archived["era"] < replica.era)
    op = archived["op"]
    return bool(op <= replica.commit or (replica.log_view >= archived["view"] and op <= replica.head))
