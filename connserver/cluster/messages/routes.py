"""The routing table, and the reports of gateways and supervisors to gossip processes."""

from __future__ import annotations

from typing import Annotated, Any, TypeAlias, TypeVar

from connserver.limits import RECORD_ROWS, RECORD_TEXT_CHARS
from connserver.protocol.records import Meta, Number, Row, field

T = TypeVar("T")
Rows: TypeAlias = Annotated[list[T], Meta(max_length=RECORD_ROWS)]
Text: TypeAlias = Annotated[str, Meta(max_length=RECORD_TEXT_CHARS)]
Shown: TypeAlias = dict[str, str | int | float | bool | None]
"""A row that `status` and alerts show, such as a plugin."""
StorageState: TypeAlias = Annotated[dict[str, Any], Meta(max_length=64)]
"""What the supervisor reports of PostgreSQL."""


class RouteEntry(Row):
    """Which worker serves a group. `state`: "ready", "starting" or "unavailable"; `reason` says why.

    `replicas`: the nodes that have the group; `moving_to`: those that it is moving to, if it is.
    Of two entries for a group the one with the greater (era, view, grant) is newer.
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
    state: str
    reason: str
    moving_to: list[str] = field(default_factory=list)


class Routes(Row, tag=40):
    """The routing table of one gossip process. Complete in replies and every two seconds; in between only the
    changed entries are published.

    `digest`: the hash of its configuration. Processes with another one ignore the table. `prepared`: the
    nodes of further groups, which will come from divisions.
    """

    digest: str
    sender: str
    version: int
    entries: list[RouteEntry]
    prepared: list[list[str]] = field(default_factory=list)


class GetRoutes(Row, tag=41):
    """Request the complete Routes from a local gossip process, because a new subscription may have missed
    some."""

    process: str


class GatewayReport(Row, tag=42):
    """Sent once a second from each gateway to the gossip process of its node, which answers with
    GatewayAdvice and has the last one in its node record.

    `missing`: the groups that this gateway does not reach, or that are not served. `problem`: why it does not
    serve, or "". `advice`: what to change so that clients can connect that were refused lately. `release`:
    its version, and `level`: the highest one that it knows.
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


class GatewayAdvice(Row, tag=44):
    """`leave`: why the gateway must leave its clients to those of other nodes, or "". `settings`: hash of
    those of the gossip process. `at_once`: the reason has already lasted longer than a failover. `level`:
    what the gateway may send (`connserver.cluster.feature_levels`)."""

    leave: str
    settings: str
    at_once: bool = False
    level: int = 1


class ProcessRecord(Row):
    """A process as its supervisor sees it. `state`: starting, ready, stopped, failed or backoff.

    `last_end`: how the previous run ended, if it failed.
    """

    node: Text
    role: Text
    name: Text
    pid: int
    state: Text
    restarts: int
    endpoint: Text
    reason: Text
    last_end: Text = ""


class ProcessTable(Row, tag=43):
    """Sent from the supervisor of a host to the gossip processes of its nodes, on every change and every two
    seconds. `low_disk` and `low_memory`: what the host has little of and what to do, or "". `outdated`: nodes
    that must restart for changed settings of the host."""

    host: str
    processes: Rows[ProcessRecord]
    storage: StorageState
    low_disk: Text = ""
    low_memory: Text = ""
    outdated: Rows[Text] = field(default_factory=list)


class RestartNode(Row, tag=45):
    """To the supervisor: restart the processes of this node, with the settings that are in its folder."""

    node: str
