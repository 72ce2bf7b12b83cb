"""The command that reads plugin incidents from the logs of another machine."""

from __future__ import annotations

from connserver.cluster.admin_api.base import AdminRecord, Command, PageSize, Request, RunsOn, ShortText


class IncidentLines(AdminRecord):
    """The fields of log lines, oldest first. None while the search runs; repeat the request."""

    lines: list[dict[str, object]] | None


class ReadIncidents(Request[IncidentLines]):
    """Read the lines of one incident, or else the latest incidents without their tracebacks.

    `group` is any group that has a replica on `node`.
    """

    command = Command("node.incidents", RunsOn.REPLICA_GOSSIP, mutates=False)
    group: int
    node: str = ""
    incident: ShortText = ""
    limit: PageSize = 100
