"""The effects of `gossip.node`, which `gossip.daemon` performs in order.

Invariant: what a Store effect stores is on disk before a later effect is performed.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct, field

from connserver.cluster.activity_page import WorkerCrash
from connserver.cluster.messages import ArchiveReplacement
from connserver.config.active_settings import NodeSettings
from gossip.consensus.protocol import ConfigId, ReplicaNodes
from gossip.placement.placement import Placement


class Publish(Struct, frozen=True):
    """Send to all subscribers of a topic."""

    topic: bytes
    message: Any


class SendPeer(Struct, frozen=True):
    """Send to the gossip process of another node. If that is impossible, `not_sent` is called."""

    peer: str
    message: Any


class SendLocal(Struct, frozen=True):
    """Send to a local process. If that is impossible, `not_sent` is called."""

    identity: bytes
    message: Any


class StoreIncarnation(Struct, frozen=True):
    """Store a raised incarnation. If that fails, the process exits."""

    incarnation: int


class StorePlacement(Struct, frozen=True):
    """Store the placement. If that fails, the process exits."""

    placement: Placement


class StoreLevel(Struct, frozen=True):
    """Store the active feature level. If that fails, the process exits."""

    level: int


class StoreSettings(Struct, frozen=True):
    """Store the active settings. If that fails, the process exits."""

    settings: NodeSettings


class StoreArchive(Struct, frozen=True):
    """Store the state of `gossip.archive_choice`. If that fails, the process exits."""

    replacement: ArchiveReplacement
    proposal: ArchiveReplacement


class Reconnect(Struct, frozen=True):
    """Replace the sockets to a peer with ones to its address in these shared settings."""

    peer: str
    settings: str


class Place(Struct, frozen=True):
    """Host replicas of `groups`, which maps each to its current nodes, and allow them to serve.

    `level` is the active feature level. `wanted` is the target configuration of every group in the cluster,
    and `since` identifies each group's current configuration.
    """

    cluster_id: str
    groups: Mapping[int, ReplicaNodes]
    level: int
    wanted: Mapping[int, ReplicaNodes]
    since: Mapping[int, ConfigId]


class ForgetCrash(Struct, frozen=True):
    """The group has committed this crash. Delete its note."""

    crash: WorkerCrash


class GatewayStuck(Struct, frozen=True):
    """A gateway of this node runs, but has been unresponsive for a long time."""

    name: str
    pid: int


class LogNote(Struct, frozen=True):
    """Write a line to the log, with `level` "info" or "warning"."""

    level: str
    event: str
    facts: dict[str, Any] = field(default_factory=dict)


NodeEffect = (
    Publish
    | SendPeer
    | SendLocal
    | StoreIncarnation
    | StorePlacement
    | StoreLevel
    | StoreSettings
    | StoreArchive
    | Reconnect
    | Place
    | ForgetCrash
    | GatewayStuck
    | LogNote
)
