"""How recent the backups are. A machine's progress travels in its `HostUsage`."""

from __future__ import annotations

from msgspec import Struct


class BackupProgress(Struct, frozen=True):
    """One backup job's report: the Unix times up to which all data is saved, or 0 if it does not know."""

    local_until: float = 0
    offsite_until: float = 0
    is_offsite_continuous: bool = False
    has_remote: bool = False
    expiry_problem: str = ""
    cluster_id: str = ""
    replaced_by: str = ""
    """The short ID of the game data that has succeeded `cluster_id` at the remote, or ""."""


class BackupAges(Struct, frozen=True, kw_only=True):
    """The age of the newest data that any machine has saved, or None if none is known."""

    local_age_s: float | None = None
    offsite_age_s: float | None = None
    is_offsite_continuous: bool = False
    has_remote: bool = False
    expiry_problem: str = ""
