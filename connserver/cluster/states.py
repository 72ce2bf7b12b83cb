"""The names of the states and alerts that processes report to each other and to operators.

mypy checks each type as a literal, but at run time it is `str`, so a name from a later release still decodes.
Code that receives one must therefore not assume that the list is complete.

mypy does not check the items in `state in ("dead", "stopped")`. Declare such a set as a typed constant.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final, Literal, TypeAlias, TypeVar

if TYPE_CHECKING:
    T = TypeVar("T")
    Extensible: TypeAlias = Annotated[T, "decoded as str"]
else:

    class Extensible:
        """Turns a literal type into `str` for decoders."""

        def __class_getitem__(cls, names: object) -> type[str]:
            return str


NodeStateName: TypeAlias = Extensible[
    Literal["alive", "suspect", "dead", "stopped", "refused", "unreachable"]
]
LIVING: Final = frozenset[NodeStateName]({"alive", "suspect"})
GONE: Final = frozenset[NodeStateName]({"dead", "stopped"})

ReplicaStateName: TypeAlias = Extensible[
    Literal["blank", "forming", "normal", "view_change", "recovering", "following", "unknown"]
]
FORMING: Final = frozenset[ReplicaStateName]({"blank", "forming"})
ABLE: Final = frozenset[ReplicaStateName]({"normal", "view_change"})
"""The states in which a replica has a log and takes part in its group."""

ProcessStateName: TypeAlias = Extensible[Literal["starting", "ready", "stopped", "failed", "backoff"]]
STARTING_UP: Final = frozenset[ProcessStateName]({"starting", "backoff"})
FORK_SERVER: Final = "forkserver"
WORKER: Final = "worker"
METRICS: Final = "metrics"
CONSOLE: Final = "console"
SQL: Final = "sql"
"""Roles of processes in the supervisor's table."""
CERTIFICATES: Final = "certificates"
BACKUP: Final = "backup"
"""The roles that run a periodic job. As its endpoint, each reports its last success: when the certificate
expires, or when the last good backup was taken. Its `reason` says why the job fails."""
NOTIFIER: Final = "notifier"
"""The periodic job that sends alerts. Its endpoint says whether it is the cluster's sender."""
PLUGINS_UNLOADABLE: Final = "plugins_unloadable"
"""The `reason_code` of a worker that cannot load the plugins of its group."""
BACKUP_NOT_TAKEN: Final = "backup_not_taken"
"""The `reason_code` of the backup job if the backup itself has failed, and not only its remote copy."""
CHECKING: Final = "(checking)"
"""Follows a job's endpoint until the first run of the process has ended, because it may yet fail."""

GroupStateName: TypeAlias = Extensible[Literal["ready", "starting", "unavailable"]]
WorkerStateName: TypeAlias = Extensible[Literal["serving", "ready", "loading", "gone"]]
LOADED: Final = frozenset[WorkerStateName]({"serving", "ready"})
WorkerRoleName: TypeAlias = Extensible[Literal["primary", "draining", "backup"]]
RestartPhaseName: TypeAlias = Extensible[Literal["", "asks", "turn", "returns", "upgrade", "failed"]]
CpuStateName: TypeAlias = Extensible[Literal["", "starved", "busy", "spare"]]
LogLimitName: TypeAlias = Extensible[Literal["", "disk", "wal_max_bytes"]]
JobStateName: TypeAlias = Extensible[Literal["queued", "retrying", "running"]]
UndoStateName: TypeAlias = Extensible[Literal["running", "done", "refused"]]
ErasurePhaseName: TypeAlias = Extensible[Literal["rooms", "objects", "history"]]
StorageStateName: TypeAlias = Extensible[Literal["unknown", "ok", "lagging", "down"]]
ArchiveStateName: TypeAlias = Extensible[
    Literal["", "unknown", "standby", "ok", "behind", "lagging", "down", "foreign", "deposed", "stopped"]
]
"""`behind`: this group is archived, but the consistent snapshot of all groups is stale. `down`: the database
is unreachable or unusable. `foreign`: it belongs to another cluster.
"""

SeverityName: TypeAlias = Extensible[Literal["warning", "critical"]]
CriticalAlertName = Literal[
    "game-down",
    "node-dead",
    "node-isolated",
    "node-failed",
    "node-refused",
    "node-twice",
    "placement-differs",
    "process-down",
    "gateway-silent",
    "gateway-refuses",
    "group-unserved",
    "group-unreached",
    "group-log",
    "log-full",
    "worker-full",
    "object-damaged",
    "object-unreadable",
    "plugin-unloadable",
    "archive-incomplete",
    "storage-foreign",
    "storage-down",
    "server-replaced",
]
WarningAlertName = Literal[
    "node-stopped",
    "node-unsupervised",
    "node-log",
    "log-lines-lost",
    "disk-low",
    "disk-slow",
    "disk-filling",
    "history-short",
    "memory-low",
    "clock-off",
    "copies-behind",
    "link-cut",
    "primary-moved",
    "replica-unknown",
    "failovers-frequent",
    "placement-waits",
    "settings-differ",
    "settings-wait",
    "operation-blocked",
    "process-waits",
    "group-starting",
    "group-moving",
    "worker-filling",
    "calls-parked",
    "timers-overdue",
    "transactions-stalled",
    "transactions-postponed",
    "group-busy",
    "gateway-busy",
    "game-full",
    "ticks-late",
    "calls-rejected",
    "jobs-late",
    "timers-late",
    "plugin-failing",
    "plugin-quarantined",
    "libraries-differ",
    "libraries-outdated",
    "archive-failover",
    "checkpoint-failed",
    "history-left-behind",
    "storage-lagging",
    "storage-behind",
    "sql-stale",
    "clients-refused",
    "certificate-failed",
    "backup-failed",
    "notifier-failed",
]
AlertName = CriticalAlertName | WarningAlertName
ReportedAlertName: TypeAlias = Extensible[AlertName | Literal[""]]
STORAGE: Final = "storage"
"""The role and name of the process that runs or monitors PostgreSQL."""
LAST_LINE: Final = "; last log line: "
"""In the reason of an exit: separates the exit status from the last line of the log."""


def group_of_worker(name: str) -> int:
    """The partition group of a worker, from its name."""
    return int(name.rpartition("-")[2])
