"""Finds the alerts that follow from the cluster's state, which every node sees alike. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from connserver.cluster.admin_api.plugins import ATTACHED
from connserver.cluster.disk_usage import usage_in
from connserver.cluster.messages import RouteEntry, WorkerRecord
from connserver.cluster.messages.routes import StatusRow
from connserver.cluster.outage import with_detail
from connserver.cluster.sql_states import CURRENT, FAILING
from connserver.cluster.states import (
    BACKUP,
    CERTIFICATES,
    LIVING,
    NOTIFIER,
    AlertName,
    ArchiveStateName,
    LogLimitName,
)
from connserver.runtime.memory_needs import OUT_OF_MEMORY
from gossip.alerts.capacity import capacity_alerts
from gossip.alerts.libraries import library_alerts
from gossip.alerts.registry import AFTER_S, Alert
from gossip.membership.cluster_state import ClusterState
from gossip.routing.partial_outages import misplaced
from gossip.routing.table import STARTING, UNAVAILABLE, move_condition, positions

BEHIND_ENTRIES = 1_000
"""A replica that lacks more committed entries than this raises an alert."""
STORAGE_ALERTS: dict[ArchiveStateName, AlertName] = {
    "down": "storage-down",
    "foreign": "storage-foreign",
    "deposed": "storage-lagging",
    "lagging": "storage-lagging",
    "behind": "storage-behind",
}
"""The alert for each storage state that workers report."""
JOB_ALERTS: dict[str, AlertName] = {
    CERTIFICATES: "certificate-failed",
    BACKUP: "backup-failed",
    NOTIFIER: "notifier-failed",
}
"""The alert for each role that runs a periodic job. The process supplies the text."""


def cluster_alerts(cluster: ClusterState, routes: Sequence[RouteEntry]) -> list[Alert]:
    """Alerts that follow from the cluster's state."""
    alerts = [*_nodes(cluster), *_processes(cluster), *_storage(cluster), *_plugins(cluster)]
    alerts += [
        *_memory(cluster),
        *_damaged_objects(cluster),
        *_unreadable_objects(cluster),
        *_behind(cluster),
        *_replaced(cluster),
        *capacity_alerts(cluster, routes),
    ]
    if cluster.is_isolated:
        return [_isolation(cluster), *alerts]
    alerts += _sql_views(cluster)
    alerts += _cuts(cluster, routes)
    alerts += _replicas(cluster, routes)
    for entry in routes:
        if entry.state == UNAVAILABLE:
            text = f"Group {entry.group} is not served: {entry.reason}."
            alerts.append(Alert("group-unserved", f"group:{entry.group}", text))
        elif entry.state == STARTING:
            limit_s = AFTER_S["group-starting"]
            text = (
                f"Group {entry.group} has been starting for more than {limit_s:g} s. See `cs-cluster status`."
            )
            alerts.append(Alert("group-starting", f"group:{entry.group}", with_detail(text, entry.reason)))
        elif entry.moving_to:
            text = (
                f"Group {entry.group} has been moving from {' '.join(entry.replicas)} to "
                f"{' '.join(entry.moving_to)} for more than {AFTER_S['group-moving']:g} s: "
                f"{move_condition(cluster, entry)}. Other groups are waiting to move after it."
            )
            alerts.append(Alert("group-moving", f"group:{entry.group}", text))
    return alerts


def _nodes(cluster: ClusterState) -> Iterable[Alert]:
    for name, state in cluster.states.items():
        if state == "dead":
            never = not cluster.incarnations[name]
            what = (
                "has sent no heartbeat since this node started"
                if never
                else "is dead: no node receives its heartbeats"
            )
            yield Alert("node-dead", f"node:{name}", f"Node {name} {what}. {_why_dead(cluster, name)}.")
        elif state == "stopped" and cluster.failures.get(name):
            text = f"Node {name} cannot start. Its gossip process reported: {cluster.failures[name]}."
            yield Alert("node-failed", f"node:{name}", text)
        elif state == "stopped":
            minutes = AFTER_S["node-stopped"] / 60
            text = (
                f"Node {name} was shut down more than {minutes:g} minutes ago. Start it again; until then "
                "its groups have one replica fewer."
            )
            yield Alert("node-stopped", f"node:{name}", text)


def _isolation(cluster: ClusterState) -> Alert:
    """An isolated node's alert about itself. It cannot know the state of the others."""
    others = ", ".join(name for name in cluster.states if name != cluster.node)
    text = (
        f"Node {cluster.node} is isolated: it receives nothing from the other nodes ({others}), which may be "
        "healthy and serving all groups. Check this host's network; the node rejoins automatically."
    )
    return Alert("node-isolated", f"node:{cluster.node}", text)


def _cuts(cluster: ClusterState, routes: Sequence[RouteEntry]) -> Iterable[Alert]:
    """Live nodes that cannot reach each other, and groups that cannot move away from them."""
    if not cluster.cuts:
        return
    alive = [name for name, state in cluster.states.items() if state == "alive"]
    for first, other in cluster.cuts:
        unreached = cluster.cut_from[first] | cluster.cut_from[other]
        both = [name for name in alive if name not in unreached]
        reached = f"; both reach {', '.join(both)}" if both else ""
        text = (
            f"{first} and {other} cannot reach each other{reached}. Check the network between {first} and "
            f"{other}. Meanwhile, the groups are served by nodes that can reach each other."
        )
        yield Alert("link-cut", f"link:{first}-{other}", text)
    for group, targets in misplaced(cluster, routes).items():
        if not targets:
            node = routes[group].node
            text = (
                f"Group {group} stays on {node}, which some other primaries cannot reach. None of its "
                "backups can reach them all either, so calls between these groups are blocked. Check the "
                "network."
            )
            yield Alert("group-unreached", f"group:{group}", text)


def _replicas(cluster: ClusterState, routes: Sequence[RouteEntry]) -> Iterable[Alert]:
    """Live nodes whose replicas are not reported, and groups that cannot commit because logs are full."""
    unknown: set[str] = set()
    stopped: dict[LogLimitName, list[str]] = {}
    for entry in routes:
        rows = positions(cluster, entry)
        unknown.update(entry.replicas - rows.keys())
        writable = sum(row.full != "disk" for row in rows.values())
        if entry.node in rows and rows[entry.node].full:
            stopped.setdefault(rows[entry.node].full, []).append(str(entry.group))
        elif writable <= len(entry.replicas) // 2 < len(rows):
            stopped.setdefault("disk", []).append(str(entry.group))
    for name in sorted(unknown):
        if cluster.states.get(name) == "alive" and not (
            name in cluster.alive and cluster.alive[name].refusal
        ):
            text = (
                f"Node {name} sends heartbeats, but the state of its replicas is unknown, so another failure "
                "could stop their groups. Check the firewall for its ports (`cs-cluster check`), and the MTU."
            )
            yield Alert("replica-unknown", f"node:{name}", text)
    for limit, groups in stopped.items():
        remedy = (
            "Free up disk space on their nodes"
            if limit == "disk"
            else "Fix PostgreSQL, so that the log can be archived, or raise `wal_max_bytes`"
        )
        text = (
            f"The write-ahead log is full, so groups {', '.join(groups)} refuse writes and logins. {remedy}."
        )
        yield Alert("log-full", "storage", text)


def _why_dead(cluster: ClusterState, name: str) -> str:
    """What its gossip process or its supervisor reported last; otherwise where to look."""
    process = next((row for row in cluster.processes if row.name == f"g-{name}"), None)
    if process is not None and process.state == "ready" and process.pid:
        return (  # the supervisor's report is current, an exit reason would be of an earlier process
            "Its gossip process is running but unresponsive (hung or suspended). Run `kill -9 "
            f"{process.pid}` on its host, and the supervisor will restart it"
        )
    reason = cluster.failures.get(name, "")
    if not reason and process is not None:
        reason = process.reason or process.last_end
    if reason:
        return f"Its gossip process exited and reported: {reason}"
    return f"Check its host, its network and the log of g-{name}. If it is not running, start it again"


def _processes(cluster: ClusterState) -> Iterable[Alert]:
    for row in cluster.processes:
        if row.state == "failed" or row.reason_code == OUT_OF_MEMORY:
            reason = row.reason or "it crashed repeatedly"
            text = f"Process {row.name} on {row.node} is down"
            if row.reason_code == OUT_OF_MEMORY:  # this reason has the remedy
                text = f"{text}: {reason}. See `cs-cluster logs`."
            else:
                text = with_detail(f"{text}. See `cs-cluster logs`.", reason)
            yield Alert("process-down", f"process:{row.name}", text)
        elif row.role == "supervisor" and row.reason:
            text = f"Node {row.node} is losing log lines: {row.reason}."
            yield Alert("log-lines-lost", f"node:{row.node}", text)
        elif row.role in JOB_ALERTS and row.state == "ready" and row.reason:
            yield Alert(JOB_ALERTS[row.role], f"node:{row.node}", row.reason)


def _replaced(cluster: ClusterState) -> Iterable[Alert]:
    """Another server has restored this game from its off-site backups."""
    with_job = {row.node for row in cluster.processes if row.role == BACKUP}
    for node in sorted(with_job.intersection(cluster.records)):
        report = usage_in(cluster.records[node].storage).backup
        if report and report.replaced_by and cluster.states[node] in LIVING:
            text = (
                f"Another server (cluster ID {report.replaced_by}) has replaced this one, so a recovery "
                "would leave out what players do and pay here. If they are there, stop this server for good. "
                "If they are here, stop both, and run `cs-cluster restore --cluster-id "
                f"{report.cluster_id}` here."
            )
            yield Alert("server-replaced", "cluster", text)
            return


def _sql_views(cluster: ClusterState) -> Iterable[Alert]:
    """Views that none of the running `sql` processes keeps up to date."""
    states = [row.endpoint for row in cluster.processes if row.role == "sql" and row.state == "ready"]
    if states and not any(state.startswith(CURRENT) for state in states):
        errors = (state.removeprefix(FAILING) for state in states if state.startswith(FAILING))
        text = (
            "The SQL views are stale. See the sql processes in `cs-cluster status`, and `cs-cluster logs "
            "--process sql`."
        )
        yield Alert(
            "sql-stale", "sql", with_detail(text, next(errors, "no refresh has finished for a minute"))
        )


def _workers(cluster: ClusterState) -> Iterable[tuple[str, WorkerRecord]]:
    """The workers that run, with their nodes."""
    for name, record in cluster.living.items():
        for row in record.workers:
            if row.state != "gone":
                yield name, row


def _memory(cluster: ClusterState) -> Iterable[Alert]:
    """Workers at their memory limit, or near it."""
    for name, row in _workers(cluster):
        if row.full_mb:
            text = (
                f"The worker of group {row.group} on {name} has reached its memory limit of {row.full_mb} "
                "MiB. Calls that store more data are rejected. Raise `worker_memory_mb` in `[limits]` on "
                "all nodes and run `cs-cluster apply`, delete objects, or abandon waiting jobs "
                "(`cs-cluster parked list --waiting`)."
            )
            yield Alert("worker-full", f"group:{row.group}", text)
        elif row.filling_mb:
            text = (
                f"The worker of group {row.group} on {name} has used three quarters of its memory limit of "
                f"{row.filling_mb} MiB. If the objects in use do not fit, it unloads and reloads them, which "
                "makes handlers slow. Raise `worker_memory_mb` in `[limits]` on all nodes and run "
                "`cs-cluster apply`, or delete objects, before calls are rejected."
            )
            yield Alert("worker-filling", f"group:{row.group}", text)


def _unreadable_objects(cluster: ClusterState) -> Iterable[Alert]:
    for _, row in _workers(cluster):
        for entry in row.damaged:
            if "schema" in entry:
                text = (
                    f"The plugins of group {row.group} cannot read some objects of kind {entry['kind']}, "
                    f"such as {entry['oid']} in schema {entry['schema']}. They stay stored, but calls to "
                    "them fail. Load a version that can read them with `cs-cluster plugin reload`."
                )
                yield Alert("object-unreadable", f"group:{row.group}", text)


def _damaged_objects(cluster: ClusterState) -> Iterable[Alert]:
    """One alert per damaged object, although every replica of its group reports it."""
    damaged = {
        str(entry.get("oid")): (row.group, entry.get("kind"))
        for _, row in _workers(cluster)
        for entry in row.damaged
        if "schema" not in entry
    }
    for oid, (group, kind) in damaged.items():
        effect = (
            "The server recreates it when needed"
            if str(kind).startswith("cs.")
            else "Calls to it are rejected, and its stored data is left untouched"
        )
        text = (
            f"Object {oid} of kind {kind} in group {group} is damaged. {effect}. Restore a backup that "
            f"contains it, or delete it with `cs-cluster object delete {oid}`."
        )
        yield Alert("object-damaged", f"group:{group}", text)


def _behind(cluster: ClusterState) -> Iterable[Alert]:
    """Nodes whose replicas are not keeping up."""
    for name, state in cluster.states.items():
        record = cluster.current(name) if state in LIVING else None
        rows = record.positions if record else ()
        behind = {row.group for row in rows if cluster.commits[row.group][1] - row.head > BEHIND_ENTRIES}
        if behind and cluster.placement and behind & cluster.placement.groups_of(name):
            text = (
                f"Node {name} has a high replication lag. Its replicas are far behind (see `cs-cluster "
                "status`), so another failure could stop their groups. Check its disk, load and network."
            )
            yield Alert("copies-behind", f"node:{name}", text)


def _plugins(cluster: ClusterState) -> Iterable[Alert]:
    for name, row in _workers(cluster):
        yield from _worker_plugins(name, row)
    yield from library_alerts(_workers(cluster))
    yield from _quarantines(row for _, row in _workers(cluster) if row.state == "serving")


def _quarantines(primaries: Iterable[WorkerRecord]) -> Iterable[Alert]:
    """Yield one alert for each handler, however many groups and callers it has crashed for."""
    by_handler: dict[tuple[str, ...], dict[int, StatusRow]] = {}
    for row in sorted(primaries, key=lambda row: row.group):
        for item in row.quarantined:
            handler = tuple(str(item.get(key) or "?") for key in ("method", "plugin", "version", "digest"))
            by_handler.setdefault(handler, {}).setdefault(row.group, item)
    for (method, plugin, version, digest), items in by_handler.items():
        incident = items[min(items)].get("incident", "")
        groups = f"group{'s' if len(items) > 1 else ''} {', '.join(map(str, items))}"
        whom = "everybody" if any(item.get("everybody") for item in items.values()) else "some callers"
        text = (
            f"{method} of plugin {plugin} {version} crashed its worker and is quarantined in {groups}, for "
            f"{whom}. See `cs-cluster logs --incident {incident}`. Reload a fix, or run `cs-cluster plugin "
            f"rollback {plugin}`. To try the same code again, run `cs-cluster plugin unquarantine "
            f"{incident}`. The crashing version is {version}, digest {digest[:8]}."
        )
        yield Alert("plugin-quarantined", f"plugin:{plugin}", text)


def _worker_plugins(node: str, row: WorkerRecord) -> Iterable[Alert]:
    for plugin in row.plugins:
        state = str(plugin.get("state", ATTACHED))
        known = plugin.get("name", "?")
        if state != ATTACHED:
            text = f"Plugin {known} {plugin.get('version', '')} of group {row.group} on {node} {state}."
            yield Alert(
                "plugin-unloadable",
                f"plugin:{known}",
                (f"{text} This node cannot become the group's primary."),
            )
            break  # the reason is the same for all of them
    if row.state != "serving":
        return
    for item in row.failing:
        name, incident = item.get("plugin", "?"), item.get("incident", "")
        text = (
            f"{item.get('method', '?')} of plugin {name} {item.get('version', '')} is failing in group "
            f"{row.group}. See `cs-cluster logs --incident {incident}` for the traceback."
        )
        yield Alert("plugin-failing", f"plugin:{name}", text)
    if row.rejected:
        text = (
            f"Since its plugins changed, group {row.group} rejects {', '.join(row.rejected)} for many "
            "players (unknown method or bad argument). Accept what released clients send, or run "
            "`cs-cluster plugin rollback`."
        )
        yield Alert("calls-rejected", f"group:{row.group}", text)
    if row.parked_calls:
        text = (
            f"Calls are parked in group {row.group} because a timer, call, hook or job failed. See "
            "`cs-cluster parked list` for the cause. Deploy a fix, or run `cs-cluster parked retry ID`. "
            "Compensate for any that were discarded, and remove them with `cs-cluster parked remove ID`."
        )
        yield Alert("calls-parked", f"group:{row.group}", text)
    if row.held_timers:
        text = (
            f"Timers are overdue in group {row.group} because their method is quarantined or no attached "
            "plugin defines it or their map. They fire as soon as both are available."
        )
        yield Alert("timers-overdue", f"group:{row.group}", text)
    yield from _transactions(row)
    yield from _backlogs(row)


def _backlogs(row: WorkerRecord) -> Iterable[Alert]:
    if "logins" in row.backlogs:
        text = (
            "The game is full. Players wait in line. If `cs-cluster status` shows that the groups have time "
            "to spare, raise the limit with `cs-cluster user limit COUNT`."
        )
        yield Alert("game-full", "cluster", text)
    if "jobs" in row.backlogs:
        text = (
            f"Group {row.group} has a backlog of jobs; see `cs-cluster parked list --waiting`. Give their "
            "queue more `threads`, or cancel them with `cs-cluster parked remove --job NAME`."
        )
        yield Alert("jobs-late", f"group:{row.group}", text)
    if "timers" in row.backlogs:
        text = (
            f"Timers fire late in group {row.group} because too many are due. If that lasts, set fewer "
            f"timers, or split the group with `cs-cluster group split {row.group}`."
        )
        yield Alert("timers-late", f"group:{row.group}", text)


def _transactions(row: WorkerRecord) -> Iterable[Alert]:
    states = {wait.state for wait in row.waits}
    if "lent" in states:
        text = (
            f"Objects of group {row.group} are held by stalled transactions. They are released when the "
            "group that `cs-cluster status` names is served again. After a recovery, run "
            "`cs-cluster recover --all`."
        )
        yield Alert("transactions-stalled", f"group:{row.group}", text)
    if "postponed" in states:
        text = (
            f"Transactions are postponed in group {row.group} because its plugins cannot read their objects. "
            "See `cs-cluster plugin list`, and give all groups the same version."
        )
        yield Alert("transactions-postponed", f"group:{row.group}", text)


def _storage(cluster: ClusterState) -> Iterable[Alert]:
    worst: dict[ArchiveStateName, tuple[str, list[int]]] = {}
    for _, row in _workers(cluster):
        if row.storage in STORAGE_ALERTS and not cluster.is_prepared_group(row.group):
            text, groups = worst.setdefault(row.storage, (row.storage_error, []))
            worst[row.storage] = (text or row.storage_error, [*groups, row.group])
    for state, (error, groups) in worst.items():
        name = STORAGE_ALERTS[state]
        which = ", ".join(map(str, sorted(set(groups))))
        if state == "foreign":
            yield Alert(name, "storage", f"Groups {which} are not archived: {error}.")
            continue
        if state == "behind":
            text = f"{error[:1].upper()}{error[1:]}. A backup of PostgreSQL would restore that point in time."
            yield Alert(name, "storage", text)
            continue
        remedy = "Check its server, disk and network"
        if cluster.archive.node:
            remedy = f"Check {cluster.archive.node}, which runs it"
        text = (
            f"PostgreSQL is {state} for groups {which}. {remedy}, before the write-ahead log is full and "
            "writes are refused."
        )
        yield Alert(name, "storage", with_detail(text, error))
