"""Finds the alerts that only this node can observe: about its host, its processes and its logs. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from connserver.cluster.disk_usage import HostUsage, usage_in
from connserver.cluster.messages import GroupPosition
from connserver.cluster.messages.clocks import MAX_SKEW_S
from gossip.alerts.registry import Alert
from gossip.membership.clocks import Clocks
from gossip.membership.local_reports import LocalReports
from gossip.membership.membership import Membership
from gossip.workers.replication import LogProblem
from gossip.workers.worker_processes import WorkerProcesses, worker_name

SLOW_DISK = (
    "This machine's disk is slow or stalls, so players wait for replies, and matches that store changes "
    "freeze. Stop other programs that use the disk, check your provider's IOPS limit and snapshots, or move "
    'to a faster disk. `durability = "process"` in `[replication]` avoids most waits, but a power failure '
    "can then lose acknowledged changes."
)


def local_alerts(
    membership: Membership,
    workers: WorkerProcesses,
    reports: LocalReports,
    positions: Sequence[GroupPosition],
    disk_problems: Sequence[LogProblem],
    now: float,
) -> Iterable[Alert]:
    """`disk_problems` lists the problems of the write-ahead log."""
    node = membership.node
    yield from _workers(node, workers, now)
    yield from _host(node, reports, disk_problems, now)
    yield from _growth(usage_in(reports.storage))
    yield from _gateways(node, reports)
    yield from _logs(node, positions, disk_problems)


def _workers(node: str, workers: WorkerProcesses, now: float) -> Iterable[Alert]:
    if workers.depositions.are_frequent(now):
        text = (
            f"Node {node} keeps losing its groups because heartbeats arrive late. Check its load, and "
            "the packet loss and distance between the machines. Keep them in one region, or raise "
            "`suspicion_ms` in `[replication]`."
        )
        yield Alert("failovers-frequent", f"node:{node}", text)
    for group, worker in workers.waiting.items():
        name, first = worker_name(node, group), workers.attached[group]
        text = (
            f"A second {name} process (pid {worker.pid}) is waiting because the first (pid {first.pid}) is "
            f"still running. It takes over when the first one exits. If it hangs, run `kill -9 {first.pid}`."
        )
        yield Alert("process-waits", f"process:{name}", text)


def _host(
    node: str, reports: LocalReports, disk_problems: Sequence[LogProblem], now: float
) -> Iterable[Alert]:
    if reports.supervisor_silent(now):
        text = f"The supervisor of node {node} is not responding, so crashed processes are not restarted."
        yield Alert("node-unsupervised", f"node:{node}", f"{text} Start it again with `cs-cluster up`.")
    if reports.low_disk and not any(problem.is_disk_full for problem in disk_problems):
        yield Alert("disk-low", f"node:{reports.host_node}", reports.low_disk)
    if any(problem.is_disk_slow for problem in disk_problems):
        yield Alert("disk-slow", f"node:{reports.host_node}", SLOW_DISK)
    if reports.low_memory:
        yield Alert("memory-low", f"node:{reports.host_node}", reports.low_memory)
    if reports.replaced_library:
        text = (
            f"A system update has replaced {reports.replaced_library}, and its security fixes take effect "
            f"only after a restart. Run `cs-cluster upgrade` on the machine of {reports.host_node}."
        )
        yield Alert("libraries-outdated", f"node:{reports.host_node}", text)


def _growth(usage: HostUsage) -> Iterable[Alert]:
    for disk in usage.disks:
        if disk.is_filling:
            text = (
                f"The disk of {disk.path} will be full within days at its current rate, and the game then "
                "stops. `cs-cluster status` shows what uses it. Enlarge the disk, or delete files."
            )
            yield Alert("disk-filling", f"node:{disk.node}", text)
    if usage.database and usage.database.is_history_short:
        text = (
            "The change history lacks room for `history_days`. Its oldest changes are deleted early, now or "
            "within days, and then cannot be undone; `cs-cluster status` shows how far back it reaches. "
            "Enlarge the disk, raise `history_max_bytes` if it is set, or lower `history_days`."
        )
        if reader := usage.database.history_reader:
            text = (
                f"The change history exceeds its budget and can fill the disk, because PostgreSQL's {reader} "
                "is using it. Let that program finish, or stop it; the oldest changes are then deleted."
            )
        yield Alert("history-short", "storage", text)


def clock_alerts(clocks: Clocks, now: float) -> Iterable[Alert]:
    """The alerts for wrong system clocks, and for the cluster's clock."""
    if clocks.is_catching_up:
        text = (
            "The system time was changed, and the game's clock (ctx.now) is still catching up, so schedules "
            "run early or late. Check the system time. If it is right, this ends automatically."
        )
        yield Alert("clock-off", "cluster", text)
    for name in clocks.wrong(now):
        text = (
            f"The clock of node {name} differs by more than {MAX_SKEW_S:g} s from those of the "
            "other nodes. Token and certificate validation depend on it; synchronise it with chrony "
            "or systemd-timesyncd."
        )
        yield Alert("clock-off", f"node:{name}", text)


def _gateways(node: str, reports: LocalReports) -> Iterable[Alert]:
    for gateway in reports.hung_gateways():
        text = (
            f"Gateway {gateway.name} on {node} is running but unresponsive (hung or suspended). Run "
            f"`kill -9 {gateway.pid}` on its host, and the supervisor will restart it. Its clients "
            "resume on other gateways."
        )
        yield Alert("gateway-silent", f"process:{gateway.name}", text)
    for gateway in reports.gateways():
        if gateway.problem:
            text = (
                f"Gateway {gateway.name} is refusing clients, which try any other gateways: "
                f"{gateway.problem}."
            )
            yield Alert("gateway-refuses", f"process:{gateway.name}", text)
        for text in gateway.advice:
            yield Alert("clients-refused", "clients", text)


def _logs(
    node: str, positions: Sequence[GroupPosition], disk_problems: Sequence[LogProblem]
) -> Iterable[Alert]:
    for problem in disk_problems:
        if not problem.is_disk_slow:
            yield Alert("node-log", f"node:{node}", f"Write-ahead log of node {node}: {problem.text}.")
    for row in positions:
        if row.problem:
            yield Alert("group-log", f"group:{row.group}", f"{row.problem} (on {node})")
