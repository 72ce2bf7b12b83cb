"""Decides when a node sends heartbeats. No I/O; times are in seconds.

Every heartbeat wakes every other node. A small cluster sends one at each tick, but a larger one leaves a
*pause* between them, and allows for it in its timeouts. That delays the report of a dead node or a cut link.
It does not delay a failover, for which the replicated logs have heartbeats of their own.
"""

from __future__ import annotations

from math import inf
from typing import Final

from connserver.limits import GOSSIP_URGENT_MS, SMALL_CLUSTER_NODES
from gossip.membership.cluster_state import ClusterState

PAUSE_PER_NODE_S: Final = 0.05
MAX_PAUSE_S: Final = 0.8
"""Even a node that expects no pause, because it knows few nodes yet, does not declare the sender dead."""


def pause_for(nodes: int) -> float:
    """The pause in a cluster of this size."""
    return min(max(0, nodes - SMALL_CLUSTER_NODES) * PAUSE_PER_NODE_S, MAX_PAUSE_S)


class HeartbeatPacing:
    """Set `has_news` when others wait for the next heartbeat. Once per pause, such a heartbeat is early."""

    def __init__(self) -> None:
        self.has_news = False
        self._pause_s = 0.0
        self._sent_at = self._news_sent_at = -inf

    @property
    def is_paced(self) -> bool:
        return self._pause_s > 0

    def sent(self, cluster: ClusterState, now: float) -> None:
        """Record a heartbeat, and choose the pause that follows it."""
        self._sent_at = now
        if self.has_news:
            self.has_news, self._news_sent_at = False, now
        # While nodes are being added, those that have not restarted yet have the timeouts of fewer nodes.
        sizes = (len(record.peers or ()) + 1 for record in cluster.records.values())
        self._pause_s = pause_for(min(sizes))

    def send_early(self) -> None:
        """The next heartbeat does not have to wait."""
        self._sent_at = self._news_sent_at = -inf

    def is_due(self, now: float) -> bool:
        """Whether to send a heartbeat at this tick."""
        return now - self._sent_at > self._pause_s or self.is_news_due(now)

    def is_news_due(self, now: float) -> bool:
        """Whether to send a heartbeat before the next regular one."""
        is_spaced = now - self._sent_at >= GOSSIP_URGENT_MS / 1000
        return self.has_news and is_spaced and now - self._news_sent_at >= self._pause_s
