"""The routing table, and the reports of gateways and supervisors to gossip processes."""

from __future__ import annotations

from typing import Annotated, Any, TypeAlias, TypeVar

from connserver.cluster.messages.clocks import ClockReading
from connserver.cluster.states import GroupStateName, ProcessStateName
from connserver.limits import RECORD_ROWS, RECORD_TEXT_CHARS
from connserver.protocol.records import Meta, Number, Row, field

T = TypeVar("T")
Rows: TypeAlias = Annotated[list[T], Meta(max_length=RECORD_ROWS)]
Bounded: TypeAlias = Annotated[T, Meta(max_length=RECORD_TEXT_CHARS)]
Text: TypeAlias = Bounded[str]
StatusRow: TypeAlias = dict[str, str | int | float | bool | None]
"""One row of `status` or of an alert, such as a plugin."""
StorageState: TypeAlias = Annotated[dict[str, Any], Meta(max_length=64)]
"""The state of PostgreSQL, as reported by the supervisor."""


class RouteEntry(Row):
    """The worker that serves a group. Entries of one group are ordered by (era, view, grant).

    * `replicas`: the nodes that replicate the group.
    * `state`: "ready", "starting" or "unavailable"; `reason` explains it.
    * `moving_to`: the target nodes while the group is being moved.
    """

    group: int
    first_partition: int
    last_partition: int
    era: int
    view: int
    grant: int
    node: str
    endpoint: str
    replicas: list[str]
    state: GroupStateName
    reason: str
    moving_to: list[str] = field(default_factory=list)


class Routes(Row, tag=40):
    """The routing table of one gossip process.

    Replies contain the complete table, and it is published every two seconds. In between, only changed
    entries are published.

    * `digest`: a hash of the sender's configuration. Processes with a different one ignore the table.
    * `prepared`: the nodes of the groups that pending splits will create.
    """

    digest: str
    sender: str
    version: int
    entries: list[RouteEntry]
    prepared: list[list[str]] = field(default_factory=list)


class GetRoutes(Row, tag=41):
    """Requests the complete `Routes` from a local gossip process, since a new subscriber can miss updates."""

    process: str


class GatewayReport(Row, tag=42):
    """Sent once a second by each gateway to the gossip process of its node.

    The gossip process replies with `GatewayAdvice` and includes the latest report in its node record.

    * `missing`: the groups that this gateway cannot reach, or that have no primary worker.
    * `problem`: why the gateway is not serving, or "".
    * `advice`: what to change so that recently rejected clients can connect.
    * `release`, `level`: its version, and the highest feature level that it supports.
    * `busy_percent`, `is_busy`: see `connserver.runtime.utilization`.
    """

    name: Text
    pid: int
    endpoint: Text
    clients: Number
    messages_per_s: Annotated[float, Meta(ge=0, le=2**53)]
    missing: Rows[int] = field(default_factory=list)
    problem: Text = ""
    advice: Rows[Text] = field(default_factory=list)
    release: Text = ""
    level: Number = 1
    busy_percent: Number | None = None
    is_busy: bool = False


class GatewayAdvice(Row, tag=44):
    """The reply to a `GatewayReport`.

    * `leave`: why the gateway must hand its clients over to the gateways of other nodes, or "".
    * `settings`: a hash of the gossip process's settings.
    * `at_once`: the reason to leave has already lasted longer than a failover.
    * `level`: the active feature level, which limits what the gateway may send.
    * `clock`: the cluster's clock, once it has started.
    """

    leave: str
    settings: str
    at_once: bool = False
    level: int = 1
    clock: ClockReading | None = None


class ProcessRecord(Row):
    """A process as its supervisor sees it.

    `state` is "starting", "ready", "stopped", "failed" or "backoff". `last_end` describes how the previous
    run ended, if it failed. `reason_code` identifies a `reason` that programs must recognize. `crashes`
    counts the `restarts` that followed an unplanned end.
    """

    node: Text
    role: Text
    name: Text
    pid: int
    state: Bounded[ProcessStateName]
    restarts: int
    endpoint: Text
    reason: Text
    last_end: Text = ""
    reason_code: Text = ""
    crashes: int | None = None


class OperationRecord(Row):
    """The current step of a long operation (see `gossip.operations`).

    * `kind`, `subject`: identify the operation, such as "split" and "group 0".
    * `step`, `steps`: the number of the current step, counted from 1, and of the last one.
    * `text`: what the step does, and how far it is.
    * `problem`: what blocks it, or "".
    * `cancel`: the command that cancels the operation, or "" if it can only finish.
    """

    kind: Text
    subject: Text
    step: Number
    steps: Number
    text: str
    problem: str = ""
    cancel: Text = ""


class ProcessTable(Row, tag=43):
    """Sent by a host's supervisor to its nodes' gossip processes, on every change and every two seconds.

    * `low_disk`, `low_memory`: a description of the shortage with its remedy, or "".
    * `outdated`: the nodes that must restart to apply changed host settings.
    * `task`: the operation that runs on the host, such as an upgrade.
    * `replaced_library`: a library of the system whose update takes effect only after a restart, or "".
    """

    host: str
    processes: Rows[ProcessRecord]
    storage: StorageState
    low_disk: Text = ""
    low_memory: Text = ""
    outdated: Rows[Text] = field(default_factory=list)
    task: OperationRecord | None = None
    replaced_library: Text = ""


class RestartNode(Row, tag=45):
    """Asks the supervisor to restart a node's processes with the settings in the node's directory."""

    node: str
