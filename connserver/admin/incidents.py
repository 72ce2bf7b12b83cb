"""Operations that read plugin incidents from the logs of all machines."""

from __future__ import annotations

from typing import Final

from msgspec import field

from connserver.admin.client import Admin, listens
from connserver.admin.operations import Effect, Limit, Name, operation
from connserver.admin.polling import attempts
from connserver.admin.roles import VIEWER
from connserver.cluster.activity_page import CRASH_INCIDENT
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.incidents import ReadIncidents
from connserver.cluster.admin_api.status import GetStatus, ListRoutes
from connserver.errors import ClusterError
from connserver.runtime.log_files import LogFields, read_incidents

SEARCH_TIMEOUT_S: Final = 3.0


class Incident(AdminRecord):
    """A failure of a plugin, without its traceback."""

    incident: str
    time: str
    process: str
    what: str
    exception: str = ""


class Incidents(AdminRecord, omit_defaults=True):
    """Incidents, newest first. `missing` says for each node whose incidents are not included why not."""

    incidents: list[Incident]
    missing: list[str] = field(default_factory=list)


@operation("incident.list", VIEWER, Effect.READS)
def list_incidents(admin: Admin, limit: Limit = 100) -> Incidents:
    """Return the most recent incidents of all machines. Those of this host need no running cluster."""
    remote, missing = _ask_other_machines(admin, "", limit)
    # A set, because the nodes of one machine share its logs.
    incidents = {
        Incident(*(str(line.get(name, "")) for name in Incident.__struct_fields__))
        for line in (*read_incidents(admin.locations.log_dir, "", limit), *remote)
    }
    newest = sorted(incidents, key=lambda each: (each.time, each.incident), reverse=True)
    return Incidents(newest[:limit], missing)


@operation("logs.incident", VIEWER, Effect.READS)
def get_incident(admin: Admin, incident: Name) -> LogFields:
    """Return the first log line of an incident, with its traceback."""
    return {"traceback": "", **incident_lines(admin, incident)[0]}


def incident_lines(admin: Admin, incident: str, limit: int = 100) -> list[LogFields]:
    """Return the log lines of an incident. For one of this host, the cluster does not have to be running."""
    folder = admin.locations.log_dir
    missing = list[str]()
    lines = read_incidents(folder, incident, limit) if incident else []
    if incident and (not lines or incident.startswith(CRASH_INCIDENT)):
        remote, missing = _ask_other_machines(admin, incident, limit)
        for line in remote:
            if line not in lines:  # the nodes of one machine share its logs
                lines.append(line)
    if not lines:
        others = f"not every other machine was searched ({'; '.join(missing)})" if missing else ""
        raise ClusterError(
            f"incident {incident} is not in the logs of this host ({folder}); "
            f"{others or 'no other machine has it either, so log rotation may have deleted its line'}"
        )
    return lines


def _ask_other_machines(admin: Admin, incident: str, limit: int) -> tuple[list[LogFields], list[str]]:
    """Return the lines from the other nodes that hold a group, and why some nodes have not answered."""
    try:
        routes = admin.call(ListRoutes()).routes
        nodes = admin.call(GetStatus()).nodes
    except ClusterError as error:
        return [], [] if admin.locations.is_one_machine else [str(error)]
    group_on = {node: route.group for route in routes for node in route.replicas}
    lines = list[LogFields]()
    missing = list[str]()
    for node in nodes:
        if node.state != "alive":
            if not admin.locations.log_file(f"g-{node.name}").exists():  # else its logs are on this host
                missing.append(f"{node.name} is {node.state}")
        elif node.name in group_on and not listens(admin.locations.gossip_endpoint(node.name)):
            try:
                lines += _ask(admin, ReadIncidents(group_on[node.name], node.name, incident, limit))
            except ClusterError as error:
                missing.append(f"{node.name}: {error}")
        if incident and lines and not incident.startswith(CRASH_INCIDENT):
            break
    return lines, missing


def _ask(admin: Admin, request: ReadIncidents) -> list[LogFields]:
    for _ in attempts(admin.clock, SEARCH_TIMEOUT_S):
        if (lines := admin.call(request).lines) is not None:
            return lines
    raise ClusterError(f"searching its logs takes more than {SEARCH_TIMEOUT_S:g} s")
