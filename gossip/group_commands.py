"""The admin commands that tell a gossip process how the partition groups should change. No I/O.

They only record the intent in the `ClusterView`. The node's next update stores and publishes it.
"""

from __future__ import annotations

from collections.abc import Callable

from connserver.cluster.admin_api.base import Empty, Handler
from connserver.cluster.admin_api.topology import PrepareGroup, SpreadGroups
from connserver.errors import TRY_AGAIN, ClusterError, Retryable
from connserver.protocol.ids import Groups
from gossip.cluster_view import ClusterView
from gossip.membership.cluster_state import ClusterState


class GroupCommands:
    """`cluster()` returns the cluster state, and `on_change()` asks for an update at once."""

    def __init__(
        self, view: ClusterView, cluster: Callable[[], ClusterState], on_change: Callable[[], None]
    ) -> None:
        self._view = view
        self._cluster = cluster
        self._on_change = on_change

    def handlers(self) -> list[Handler[[float]]]:
        """Return a handler for each of these commands."""
        return [SpreadGroups.handled_by(self._spread_groups), PrepareGroup.handled_by(self._prepare_group)]

    def _spread_groups(self, request: SpreadGroups, now: float) -> Empty:
        """From now on groups are spread evenly over the nodes."""
        self._view.spreads = True
        self._on_change()
        return Empty()

    def _prepare_group(self, request: PrepareGroup, now: float) -> Empty:
        """Let all nodes have logs and workers for a group that will come from a split."""
        planned = Groups(tuple(request.firsts))
        current = self._view.groups
        keeps_current_groups = planned.firsts[: len(current)] == current.firsts
        if not keeps_current_groups or len(planned) > len(current) + 1:
            raise ClusterError(
                f"the groups are {current.firsts}, so {planned.firsts} cannot be the next ones"
            )
        move = self._cluster().move
        if move is not None:  # the new group begins on the nodes of the one that is split
            group, targets = move
            raise Retryable(f"group {group} is moving to {' '.join(targets)}; {TRY_AGAIN}")
        self._view.planned = planned
        self._on_change()
        return Empty()
