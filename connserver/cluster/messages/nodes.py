"""Messages between gossip processes: heartbeats, node records, introductions and forwarded requests."""

from __future__ import annotations

from typing import Annotated, Any, TypeAlias

from connserver.cluster.activity_page import WorkerCrash
from connserver.cluster.messages.clocks import ClockReading
from connserver.cluster.messages.routes import (
    Bounded,
    GatewayReport,
    OperationRecord,
    ProcessRecord,
    Rows,
    StatusRow,
    StorageState,
    Text,
)
from connserver.cluster.plugin_changes import ChangeRecord
from connserver.cluster.states import (
    ArchiveStateName,
    CpuStateName,
    LogLimitName,
    NodeStateName,
    ReplicaStateName,
    ReportedAlertName,
    RestartPhaseName,
    SeverityName,
    WorkerStateName,
)
from connserver.protocol.records import Meta, Number, Row, field

TEXT_CHARS = 1 << 20
"""Maximum length of a cluster's serialized settings, and of a cluster.toml."""
SettingsText: TypeAlias = Annotated[str, Meta(max_length=TEXT_CHARS)]
Milliseconds: TypeAlias = Annotated[int, Meta(ge=0, le=60_000)]
GOSSIP_TOPIC = b"gossip"
"""The topic under which a node publishes its heartbeats."""


class Sighting(Row):
    """The latest heartbeat of another node that the sender has seen, directly or through gossip.

    * `state`: "alive", "suspect", "dead" or "stopped".
    * `declared_dead`: the sender considers the node alive, but another node has declared this incarnation
      dead. The node must refute that by raising its incarnation.
    * `process`: the id of the process that sent the heartbeat.
    """

    node: str
    incarnation: int
    number: int
    state: NodeStateName
    declared_dead: bool
    process: str = ""


class RecordVersion(Row):
    """The version of a node's record that the sender holds, ordered by (incarnation, version)."""

    node: str
    incarnation: int
    version: int


class Heartbeat(Row, tag=60):
    """Sent by each gossip process to all others regularly, and sooner after a change.

    * `number`: increases by one with each heartbeat.
    * `leaving`: the node is shutting down gracefully.
    * `digest`: a hash of the settings that must be equal on all nodes.
    * `placement`: a hash of the placement, or "" if there is none yet.
    * `failure`: why this process must exit now, or "".
    * `process`: the id of this run of the gossip process (see `gossip.peers.handshake`).
    * `wall_ms`: the sender's Unix time, or 0 if not reported.
    * `settings`, `settings_number`: identify the active settings (see `connserver.config.active_settings`).
    * `nodes`: a hash of the names of all nodes.
    * `heartbeat_ms`, `suspicion_ms`: the timing of the sender's replicas, or 0 if not reported.
    * `level`: the cluster's active feature level, as far as the sender knows.
    * `clock`: the cluster's clock, once it has started.
    * `record`: in a large cluster, the sender's record if it has changed, so that nobody has to request it.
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
    clock: ClockReading | None = None
    record: NodeRecord | None = None


class GroupPosition(Row):
    """The state of a node's replica of a group.

    * `status`: "blank", "forming", "normal", "view_change" or "recovering"; or "following" for a learner,
      which copies the log so that the group can move to its node.
    * `head`, `commit`, `base`, `archived`: ops of its log.
    * `ready`: its worker could become the primary.
    * `problem`: why the replica does not participate, or "".
    * `nodes`: the group's members in this view, as far as the replica knows.
    * `waits`: what blocks a move to other nodes, once the move has taken long.
    * `full`: the limit that its log has reached, or "".
    * `needs_recovery`: `problem` asks for `cs-cluster recover`.
    """

    group: Number
    era: Number
    view: Number
    status: ReplicaStateName
    head: Number
    commit: Number
    base: Number
    archived: Number
    ready: bool
    problem: Text
    nodes: Rows[Text] = field(default_factory=list)
    waits: Text = ""
    full: Bounded[LogLimitName] = ""
    needs_recovery: bool | None = None


class WaitRecord(Row):
    """Transactions of `method` that have waited for another group for `seconds`.

    * `state` "lent": one of them holds the object `oid`, for which `waiters` other calls wait.
    * `state` "postponed": `waiters` of them hold nothing, and the oldest cannot use `oid`. `kind` is "".
    """

    state: Text
    oid: Text
    kind: Text
    method: Text
    waits_for_group: Number
    seconds: Number
    waiters: Number


class WorkerRecord(Row):
    """The state of one of a node's workers.

    * `grant`: its most recent grant, even if that has been revoked.
    * `state`: "serving" (it holds `grant`), "ready" (it applies the log), "loading", or "gone" (it has
      exited).
    * `quarantined`: methods that are disabled because they crashed workers.
    * `parked_calls`, `held_timers`: how many calls and timers wait for an operator or a plugin.
    * `failing`: methods that failed recently.
    * `damaged`: objects whose stored form cannot be read. With a `schema`, only the plugins cannot read it.
    * `full_mb`, `filling_mb`: the memory limit if it is reached or nearly reached, respectively; otherwise 0.
    * `slow`: methods that run less often than declared because the worker is overloaded.
    * `groups`: the groups that the worker knows, as in `StreamOpened`.
    * `reserved`: in group 0, the first partition of each group after the latest split that was started.
    * `operations`: the long operations that it performs as the primary.
    * `waits`: its oldest stalled transactions.
    * `backlogs`: "jobs" and "timers", if too many are waiting, and "logins" if the game is full.
    * `rejected`: the methods that it rejects for many players since its plugins changed.
    * `is_refilling`: the archive has lost ops that it had confirmed, and lacks them still.
    * `has_checkpoint`: see `connserver.storage.checkpoints`.
    * `missing`: the groups whose primaries do not answer it.
    * `busy_percent`, `is_busy`: a primary's utilization; see `connserver.runtime.utilization`.
    * `hot_spot`: describes the one room, object or zone that causes most of its load, or is "".
    * `checkpoint_error`: why it has failed to write a checkpoint that it needs, or "".
    * `plugin_changes`: the records in a primary's plugin set.
    * `player_limit`: the game's limit. With one, a primary counts its `players` and `waiting_logins`.
    * `players_online`: a primary's players who have a connected session.
    * `is_closed`: whether a primary's gate is closed for maintenance.
    """

    group: Number
    pid: int
    endpoint: Text
    grant: Number
    state: WorkerStateName
    commit: Number
    archived: Number
    storage: Bounded[ArchiveStateName]
    storage_error: Text
    plugins: Rows[StatusRow]
    quarantined: Rows[StatusRow] = field(default_factory=list)
    parked_calls: Number = 0
    held_timers: Number = 0
    failing: Rows[StatusRow] = field(default_factory=list)
    damaged: Rows[StatusRow] = field(default_factory=list)
    full_mb: Number = 0
    slow: Rows[StatusRow] = field(default_factory=list)
    filling_mb: Number = 0
    groups: Rows[Number] = field(default_factory=list)
    reserved: Rows[Number] = field(default_factory=list)
    operations: Rows[OperationRecord] = field(default_factory=list)
    waits: Rows[WaitRecord] = field(default_factory=list)
    backlogs: Rows[Text] = field(default_factory=list)
    rejected: Rows[Text] = field(default_factory=list)
    is_refilling: bool = False
    has_checkpoint: bool = False
    missing: Rows[Number] = field(default_factory=list)
    busy_percent: Number | None = None
    is_busy: bool = False
    hot_spot: Text = ""
    checkpoint_error: Text = ""
    plugin_changes: Rows[ChangeRecord] = field(default_factory=list)
    player_limit: Number = 0
    players: Number = 0
    waiting_logins: Number = 0
    players_online: Number | None = None
    is_closed: bool = False


class AlertRecord(Row):
    """A problem that needs an operator's attention.

    `since_ms` is Unix time.
    """

    since_ms: int
    severity: Bounded[SeverityName]
    text: Text
    about: Text
    name: Bounded[ReportedAlertName] = ""


class SettingsUse(Row):
    """The settings of a node, as hashes computed by `connserver.config.shared`.

    * `running`: the settings with which the node was started.
    * `file`: the settings in its cluster.toml.
    * `is_edited`: that file has changed since the active settings were applied.
    * `turn`, `waits`: whether the node is restarting for new settings or an upgrade, and what blocks it (see
      `gossip.settings.rollout`).
    """

    running: str
    file: str
    is_edited: bool
    turn: RestartPhaseName = ""
    waits: Text = ""


class ArchiveReplacement(Row):
    """The database that has the archive; see `connserver.storage.replacement`.

    It is either external, with a secret `dsn`, or the embedded one of `node`. That node took over at the Unix
    time `since`. `source` is the rank of the database that it copies, or None if the workers refill it.
    `former_holders` may have history that it lacks (`connserver.storage.awaited_history`).
    """

    generation: Number = 0
    dsn: Text = ""
    node: Text = ""
    since: Number = 0
    source: tuple[Number, Text] | None = None
    former_holders: tuple[Text, ...] = ()

    @property
    def rank(self) -> tuple[int, str]:
        """Identifies an embedded database. The greater one wins on all nodes."""
        return self.generation, self.node

    @property
    def description(self) -> str:
        """The endpoint of the storage processes that reach an embedded database."""
        return f"embedded on {self.node}, generation {self.generation}"

    def __repr__(self) -> str:
        return f"ArchiveReplacement({self.generation}, node={self.node!r})"


class Notice(Row):
    """The subjects for which the webhook was told that the alert `name` has begun, and not that it has ended.

    Of two notices with one name, that with the higher `version` is newer.
    """

    name: Text
    version: Number
    severity: Bounded[SeverityName]
    subjects: list[Text]


class NotifierReport(Row):
    """The state of a host's notifier (see `connserver.admin.notifier.machine`).

    * `node`: the first node of its host.
    * `ticket`: the notifier with the lowest one sends; 0 if this one cannot.
    * `is_failing`: its last message was not delivered.
    """

    node: Text
    ticket: Number
    is_failing: bool
    notices: Rows[Notice]


class CheckResults(Row):
    """What a node has found by the tests of `gossip.routing.checks`.

    * `reaches_storage`: whether it can read the archive, or None if that is not being tested.
    * `blocked`: the group and node of each worker to which it cannot connect.
    * `cpu`: "starved" if one of its workers is. While that is so elsewhere, "spare" or "busy" describes its
      machine; "" offers no help.
    * `stalled`: the groups whose primary worker on this node makes no progress, and so answers nobody.
    """

    reaches_storage: bool | None = None
    blocked: Rows[tuple[Number, Text]] = field(default_factory=list)
    cpu: Bounded[CpuStateName] = ""
    stalled: Rows[Number] = field(default_factory=list)


class MachineRecord(Row):
    """A node's machine or container. `name` is that of its first node, and `is_full` means no free core."""

    name: Text
    cores: Number
    is_full: bool


class NodeRecord(Row):
    """The state of one node. Only that node writes it.

    * `refusal`: why the node serves nothing, or "".
    * `crashes`: worker crashes that have not been reported to their groups yet.
    * `receives_from`: the nodes whose heartbeats it receives directly.
    * `peers`: the other nodes in its cluster.toml, or None if not reported.
    * `release`, `level`: its version, and the highest feature level that it supports.
    * `even`: whether groups must be balanced across the nodes, as far as it knows.
    * `planned`: the first partition of each group, including the group that the next split creates.
    * `task`: the operation that runs on its host.
    * `failed_steps`: the steps of operations that it has tried to perform, each with its error.
    * `archive`: the newest replacement of the database that it knows.
    * `notifier`: the latest report of its host's notifier.
    * `checks`: the results of its tests of itself (`gossip.routing.checks`).
    * `archive_proposal`: the latest one that it has accepted (`gossip.archive_choice`).
    * `machine`: None until its supervisor has reported.
    """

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
    task: OperationRecord | None = None
    failed_steps: Rows[OperationRecord] = field(default_factory=list)
    archive: ArchiveReplacement | None = None
    notifier: NotifierReport | None = None
    checks: CheckResults | None = None
    archive_proposal: ArchiveReplacement | None = None
    machine: MachineRecord | None = None


class GetRecords(Row, tag=61):
    """Requests the latest records of these nodes, which the receiver advertised in its heartbeat."""

    nodes: list[str]


class Records(Row, tag=62):
    """The reply to `GetRecords`."""

    records: list[NodeRecord]


class GetIntroduction(Row, tag=63):
    """Requests an `Introduction`. Sent by a node that lacks a placement or has a different configuration."""

    cluster: str


class Introduction(Row, tag=64):
    """A gossip process's placement and cluster id, and a hash of each section of its cluster.toml.

    * `placement`: the nodes that replicate each group.
    * `since`: for each group, the replica configuration that those nodes form.
    * `digest`: a hash of the cluster's first placement, which is equal on all its nodes.
    * `even`: groups are kept balanced across the nodes.
    * `divided`: the number of groups that were created by splits; they come last.
    * `level`: the active feature level.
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
    level: Number = 1


class Forward(Row, tag=65):
    """An admin request, forwarded to the worker of `group` on the receiving node."""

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
    """Requests the active settings from a node whose heartbeat advertised newer ones."""


class Settings(Row, tag=69):
    """The reply to `GetSettings`, with the fields of `connserver.config.active_settings.InForce`."""

    number: Number
    text: SettingsText
    former: SettingsText
