"""Decides what a machine uploads to the remote that all machines share. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection

from connserver.admin.backup.catalog import Catalog, uncovered
from connserver.admin.backup.names import CONTINUOUS_FILE, FOLDER_SUFFIX, Full, records_descent
from connserver.admin.backup.retention import expired
from connserver.admin.backup.series import CLOCK_TOLERANCE_S, last_scheduled_time
from connserver.config import BackupConfig


def wants_increments(config: BackupConfig, remote: Collection[str], cluster: str) -> bool:
    """Whether the remote gets every step. Requests can cost money, so one that is in use must be opted in."""
    if not config.continuous:
        return False
    if config.copy_mode != "auto":
        return config.copy_mode == "continuous"
    marker = re.compile(rf"{re.escape(cluster)}-\w+{re.escape(FOLDER_SUFFIX)}/{CONTINUOUS_FILE}")
    return any(map(marker.fullmatch, remote)) or not Catalog.of(remote, cluster).fulls


def plan_uploads(
    local: Catalog, remote: Catalog, config: BackupConfig, now: float, *, is_continuous: bool
) -> list[list[str]]:
    """Return the missing files in batches, most urgent first.

    A machine uploads everything that its newest moment needs, because it can verify only its own files. Of
    the earlier history, it uploads only what no other machine has.
    """
    if not local.moments:
        return []
    # Steps are dated by the database. If its clock is ahead of this machine's, all moments are in the future.
    newest = local.find_moment(now + CLOCK_TOLERANCE_S) or local.moments[-1]
    fulls = _missing_fulls(local, remote, config, is_continuous=is_continuous)
    replaced = [entry.name for entry in local.entries if records_descent(entry)]
    if is_continuous:
        full, *route = local.files_of(newest)
        available = {*fulls, *remote.names}
        history = [base.name for base in local.bases if base.full in available]
        history += [entry.name for entry in (*local.marks, *local.change_files)]
        history += _missing_increments(local, remote)
        batches = [[*route, *replaced], [full], *([name] for name in fulls), history]
    else:
        batches = [replaced, *([name] for name in fulls)]
    planned = {name for batch in batches for name in batch} - remote.names
    if not planned:
        return []
    added = [entry for entry in local.entries if entry.name in planned]
    result = Catalog([*remote.entries, *added], order=local.order)
    planned.difference_update(expired(result, config, now))
    plan = []
    for batch in batches:
        if names := sorted(planned.intersection(batch)):
            plan.append(names)
            planned.difference_update(names)
    return plan


def _missing_fulls(
    local: Catalog, remote: Catalog, config: BackupConfig, *, is_continuous: bool
) -> list[str]:
    """Newest first. A remote without increments gets one backup for each scheduled time."""

    def slot(full: Full) -> tuple[str, float]:
        return full.cluster_id, last_scheduled_time(config, full.time)

    latest = local.fulls[-1]
    filled = {slot(full) for full in remote.fulls if full.node != latest.node}
    filled.discard(slot(latest))  # the other machine may have died during its upload
    if not is_continuous:
        filled.update(slot(full) for full in local.fulls if full.name in remote.names)
    missing = []
    for full in reversed(local.fulls):
        if slot(full) in filled:
            continue
        missing.append(full.name)
        if not is_continuous:
            filled.add(slot(full))
    return missing


def _missing_increments(local: Catalog, remote: Catalog) -> list[str]:
    marked = {mark.time for mark in local.marks}
    missing = [each for each in local.increments if each.time in marked or each.first == each.last]
    for chain, increments in local.chains.items():
        for is_merged in (False, True):
            own = [
                each for each in increments if each.is_merged == is_merged and each.name not in remote.names
            ]
            copies = [each for each in remote.chains.get(chain, ()) if each.is_merged == is_merged]
            missing += uncovered(own, copies)
    return [each.name for each in missing]
