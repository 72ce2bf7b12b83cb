"""The input and the output of the functions that describe operations. No I/O.

Invariant: a step follows from replicated state and its action is idempotent, so any node can continue it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from connserver.cluster.admin_api.base import Request
from connserver.cluster.messages import OperationRecord, RouteEntry
from connserver.config.active_settings import InForce
from gossip.membership.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Observation:
    """What a node knows of the cluster, with the active `settings`."""

    cluster: ClusterState
    routes: Sequence[RouteEntry]
    settings: InForce


@dataclass(frozen=True, slots=True)
class StartLog:
    """Start the empty log of a new group on this node, with only a majority of its replicas."""

    group: int
    view: int


@dataclass(frozen=True, slots=True)
class Step:
    """The current step of an operation.

    Invariant: `action` is idempotent. It is repeated until the step changes, and two nodes may perform it at
    once.
    """

    record: OperationRecord
    action: Request[object] | StartLog | None = None
    """What advances the operation, or None if it advances by itself or has to wait."""
    node: str = ""
    """The node that performs the action; by default the coordinator."""
    endpoints: Sequence[str] = ()
    """TCP endpoints that must accept connections before the action is performed."""
