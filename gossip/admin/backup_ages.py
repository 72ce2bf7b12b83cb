"""Combines the reports of all machines' backup jobs, for `status` and the metrics."""

from __future__ import annotations

from connserver.cluster.backup_progress import BackupAges
from connserver.cluster.disk_usage import usage_in
from connserver.cluster.states import BACKUP, LIVING
from gossip.membership.cluster_state import ClusterState


def backup_ages(cluster: ClusterState, unix_time: float) -> BackupAges | None:
    """Return None if no job reports. A lost machine's uploads still count, but its disk does not."""
    # A supervisor keeps the last report of a job that has been turned off.
    with_job = {row.node for row in cluster.processes if row.role == BACKUP}
    reports = {
        node: report
        for node, record in cluster.records.items()
        if (report := usage_in(record.storage).backup)
    }
    current = [
        report for node, report in reports.items() if node in with_job and cluster.states[node] in LIVING
    ]
    if not current:
        return None
    local_age_s = _age(max(report.local_until for report in current), unix_time)
    if not any(report.has_remote for report in current):
        return BackupAges(local_age_s=local_age_s)
    return BackupAges(
        local_age_s=local_age_s,
        offsite_age_s=_age(max(report.offsite_until for report in reports.values()), unix_time),
        is_offsite_continuous=any(report.is_offsite_continuous for report in current),
        has_remote=True,
        expiry_problem=max(report.expiry_problem for report in current),
    )


def _age(saved_until: float, unix_time: float) -> float | None:
    return round(max(0.0, unix_time - saved_until), 1) if saved_until else None
