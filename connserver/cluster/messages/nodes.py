"""Messages between gossip processes: heartbeats, records of nodes, introductions, and forwarded requests."""

from __future__ import annotations

from typing import Annotated, Any, TypeAlias

from connserver.cluster.activity_page import WorkerCrash
from connserver.cluster.messages.routes import GatewayReport, ProcessRecord, Rows, Shown, StorageState, Text
from connserver.protocol.records import Meta, Number, Row, field

TEXT_CHARS = 1 << 20
"""Longest text of the settings of a cluster, and of a cluster.toml."""
SettingsText: TypeAlias = Annotated[str, Meta(max_length=TEXT_CHARS)]
Milliseconds: TypeAlias = Annotated[int, Meta(ge=0, le=60_000)]


class Sighting(Row):
    """The newest heartbeat of another node that the sender knows of, directly or through others.

    `state`: "alive", "suspect", "dead" or "stopped". `declared_dead`: alive here, but another node has
    declared this incarnation dead, so that the node must raise it. `process`: which process sent it.
    """

    node: str
    incarnation: int
    number: int
    state: str
    declared_dead: bool
    process: str = ""


class RecordVersion(Row):
    """The newest record of a node that the sender has. The greater (incarnation, version) is newer."""

    node: str
    incarnation: int
    version: int


class Heartbeat(Row, tag=60):
    """Sent ten times a second from each gossip process to all others. `number` rises by one each time.

    `digest`: hash of the settings that must be equal on all nodes. `settings` and `settings_number` name the
    settings in force (`connserver.config.in_force`). `nodes`: hash of the names of all nodes. `heartbeat_ms`
    and `suspicion_ms`: those of its logs, 0 if it does not say.
    `placement`: hash of the placement, "" if there is none yet. `leaving`: the node is stopping in order.
    `failure`: why this process must exit now, or "". `process`: the id of this run of a gossip process
    (`gossip.peers.handshake`). `wall_ms`: the Unix time at the sender, 0 if it does not say. `level`:
    the one that the cluster uses, as far as the sender knows.
    """

    cluster: str
    node: str
    incarnation: int
    number: int
    leaving: bool
    digest: str
    placement: str
    sightings: list[Sighting]
    records: list[RecordVersion]
    failure: str = ""
    process: str = ""
    wall_ms: int = 0
    settings: str = ""
    nodes: str = ""
    heartbeat_ms: Milliseconds = 0
    suspicion_ms: Milliseconds = 0
    level: Number = 1
    settings_number: Number = 0


class GroupPosition(Row):
    """The state of a node's replica of a group. `status`: blank, forming, normal, view_change or recovering;
    following if it copies the log, and the group may move there.

    `head`, `commit`, `base` and `archived` are ops of its log. `ready`: its worker could become primary.
    `problem`: why the replica does not take part, or "". `nodes`: which have the group in this view, as far
    as it knows. `waits`: what keeps it from moving to others, if that takes long.
    """

    group: Number
    era: Number
    view: Number
    status: str
    head: Number
    commit: Number
    base: Number
    archived: Number
    ready: bool
    problem: Text
    nodes: Rows[Text] = field(default_factory=list)
    waits: Text = ""


class WorkerRecord(Row):
    """A worker of a node. `state`: "serving" (it holds `grant`), "ready" (it applies the log), "loading", or
    "gone" (exited). `grant` is the last one it had, even if it is void.

    `quarantined`: methods that are not run any more because they crashed workers. `failing`: methods that
    failed recently. `parked_calls` and `held_timers` wait for an operator or a plugin. `damaged`: objects
    whose stored form cannot be read. `full_mb`: the memory limit, if it is reached, else 0; `filling_mb`: the
    same if it is near. `slow`: methods that run less often than declared, because the worker has too much to
    do. `groups`: those that it knows, as in `StreamOpened`.
    """

    group: Number
    pid: int
    endpoint: Text
    grant: Number
    state: str
    commit: Number
    archived: Number
    storage: Text
    storage_error: Text
    plugins: Rows[Shown]
    quarantined: Rows[Shown] = field(default_factory=list)
    parked_calls: Number = 0
    held_timers: Number = 0
    failing: Rows[Shown] = field(default_factory=list)
    damaged: Rows[Shown] = field(default_factory=list)
    full_mb: Number = 0
    slow: Rows[Shown] = field(default_factory=list)
    filling_mb: Number = 0
    groups: Rows[Number] = field(default_factory=list)


class AlertRecord(Row):
    """A problem that needs a person. `severity`: "warning" or "critical"; `since_ms`: Unix time; `name`: see
    `gossip.alerts.registry`."""

    since_ms: int
    severity: Text
    text: Text
    about: Text
    name: Text = ""


class SettingsUse(Row):
    """Which settings a node uses, as hashes of `connserver.config.shared`. `running`: those with which it was
    started; `file`: those of its cluster.toml, which has changed since the settings came into force if
    `is_edited`. `turn`: whether it restarts for new settings, and `waits`: for what, see `gossip.rollout`."""

    running: str
    file: str
    is_edited: bool
    turn: str = ""
    waits: Text = ""


class NodeRecord(Row):
    """The state of one node, written only by the node itself. `refusal`: why it serves nothing, or "".
    `crashes`: crashes of its workers that their groups do not know yet. `receives_from`: the nodes whose
    heartbeats it receives directly. `peers`: the other nodes of its cluster.toml; None if it does not say.
    `release`: its version, and `level`: the highest one that it knows. `even`: whether groups must be spread
    evenly over the nodes, as far as it knows. `planned`: the first partition of each group, with the one that
    is made next."""

    node: str
    incarnation: Number
    version: Number
    refusal: Text
    positions: Rows[GroupPosition]
    workers: Rows[WorkerRecord]
    gateways: Rows[GatewayReport]
    processes: Rows[ProcessRecord]
    storage: StorageState
    alerts: Rows[AlertRecord]
    crashes: Rows[WorkerCrash] = field(default_factory=list)
    receives_from: Rows[Text] = field(default_factory=list)
    peers: Rows[Text] | None = None
    release: Text = ""
    level: Number = 1
    settings: SettingsUse | None = None
    even: bool = False
    planned: Rows[Number] = field(default_factory=list)


class GetRecords(Row, tag=61):
    """Request the newest records of these nodes, which the receiver has according to its heartbeat."""

    nodes: list[str]


class Records(Row, tag=62):
    """The answer to GetRecords."""

    records: list[NodeRecord]


class GetIntroduction(Row, tag=63):
    """Request an Introduction. The sender lacks a placement, or has another configuration."""

    cluster: str


class Introduction(Row, tag=64):
    """A gossip process's placement with the cluster's id, and a hash of each section of its cluster.toml.

    `since`, `digest`, `even` and `divided`: see `gossip.placement.placement`.
    """

    cluster: str
    node: str
    incarnation: int
    sections: dict[str, str]
    cluster_id: str
    placement: list[list[str]]
    since: list[tuple[Number, Number]] = field(default_factory=list)
    digest: str = ""
    even: bool = False
    divided: Number = 0


class Forward(Row, tag=65):
    """An administrator's request for the worker of `group` on the receiving node."""

    number: int
    group: int
    command: str
    arguments: dict[str, Any]


class ForwardReply(Row, tag=66):
    """The reply to Forward, with the fields of an AdminReply."""

    number: int
    result: Any
    error: str
    code: str = ""


class GetSettings(Row, tag=68):
    """Request the settings in force, of which the receiver has newer ones according to its heartbeat."""


class Settings(Row, tag=69):
    """The answer to GetSettings: the fields of `connserver.config.in_force.InForce`."""

    number: Number
    text: SettingsText
    former: SettingsText
