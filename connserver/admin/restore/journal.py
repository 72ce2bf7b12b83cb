"""The durable record of a restore on one machine, and the other files in its folder."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, NoReturn

import msgspec
from msgspec import Struct

from connserver import system
from connserver.admin.restore.fetched import Fetched
from connserver.config import ClusterConfig
from connserver.config.rehearsals import Purpose
from connserver.errors import ClusterError
from connserver.supervisor.interface.task_file import running_task
from connserver.util.accounts import acting_as, owner_of
from connserver.util.files import make_directory, rename_file, replacing

TASK_KIND: Final = "restore"
FOLDER: Final = "restore.d"
"""In the cluster's state directory. The dot keeps it apart from the names of nodes."""
OPEN: Final = "journal.json"
CLOSED: Final = "last.json"
STAGING: Final = "staging"


class Order(Struct, frozen=True, kw_only=True):
    """What all machines of a restore agree on.

    * `cluster_id`, `former_id`: those of the restored and of the present game data, which may have none.
    * `moment`: the Unix time of the restored data, if it is known.
    * `leader`: a node of the machine that loads the backup.
    * `initial_groups`, `firsts`: the setting `partition_groups`, and the groups including splits.
    * `leave_out`: the values of --leave-out.
    * `former_groups`: the number of the present groups. A stored order can lack it.
    * `source`: where the backup came from. A stored order can lack it.
    * `new_from`: for a machine without game data, what the command has selected, so that it can be repeated.
      Such a restore replaces nothing, and leaves the start to its caller.
    * `needs_ledger`: whether to give up if the database lacks entries of the ledger that the logs have.
    * `purpose`: what the data is for. If a stored order lacks it, the next start asks.
    """

    cluster_id: str
    former_id: str
    moment: float | None
    leader: str
    nodes: tuple[str, ...]
    initial_groups: int
    firsts: tuple[int, ...]
    leave_out: tuple[str, ...] = ()
    former_groups: int | None = None
    source: Fetched | None = None
    new_from: str = ""
    needs_ledger: bool = False
    purpose: Purpose = Purpose.UNDECIDED


class Journal(Struct, frozen=True):
    """How far a restore has come.

    * `replaced_at`: the Unix time of the present data, or 0 until the leader may change the database.
    * `saved`: the backup of the present data, or "" if there is none.
    * `keeps_logs`: the write-ahead logs may have changes that this backup lacks.
    """

    order: Order
    replaced_at: float = 0
    saved: str = ""
    keeps_logs: bool = False
    is_committed: bool = False


def restore_folder(config: ClusterConfig) -> Path:
    """Return the folder of these files, which need not exist."""
    return config.local.state_dir / config.cluster.name / FOLDER


def read_journal(config: ClusterConfig, name: str = OPEN) -> Journal | None:
    """Return the journal of the unfinished restore or, with CLOSED, of the last one that has ended."""
    file = restore_folder(config) / name
    try:
        return msgspec.json.decode(system.read_file(file), type=Journal)
    except FileNotFoundError, NotADirectoryError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        raise ClusterError(f"{file} cannot be read ({error}); check its owner and its disk") from None


def write_journal(config: ClusterConfig, journal: Journal) -> None:
    """Store the journal durably."""
    make_directory(restore_folder(config), 0o700)
    system.sync_directory(restore_folder(config).parent)
    with replacing(restore_folder(config) / OPEN) as stream:
        stream.write(msgspec.json.encode(journal))


def close_journal(config: ClusterConfig) -> None:
    """Let this machine start again. The outcome is kept for the machines that have not learned it."""
    clear_staging(config)
    rename_file(restore_folder(config) / OPEN, CLOSED)


def has_journal(config: ClusterConfig) -> bool:
    """Whether a restore keeps this machine from starting."""
    return os.path.lexists(restore_folder(config) / OPEN)


def is_restoring(config: ClusterConfig) -> bool:
    """Whether a process is working on this machine's journal."""
    task = running_task(restore_folder(config).parent)
    return task is not None and task.kind == TASK_KIND and has_journal(config)


def refuse_during_restore(config: ClusterConfig) -> None:
    """Raise ClusterError if this machine has a journal."""
    name = config.cluster.name
    if is_restoring(config):
        raise ClusterError(f"{name} is being restored; wait until `cs-cluster status` no longer shows that")
    if has_journal(config):
        refuse_unfinished(config)


def refuse_unfinished(config: ClusterConfig) -> NoReturn:
    """Raise the ClusterError for a journal on which no other process is working."""
    if (journal := read_journal(config)) and (source := journal.order.new_from):
        raise ClusterError(
            f"{source} was not loaded completely: repeat `cs-cluster up --from {source}`, or start over with "
            "`cs-cluster reset`"
        )
    raise ClusterError(
        f"a restore of {config.cluster.name} is unfinished, so this machine's game data may be outdated; "
        "repeat the `cs-cluster restore` command"
    )


def staged_backup(config: ClusterConfig, cluster_id: str) -> Path:
    """Return the path of the backup that becomes the game data with this id."""
    return restore_folder(config) / STAGING / f"{cluster_id}.backup"


def new_staging(config: ClusterConfig) -> Path:
    """Return the empty folder for an assembled backup. The caller must have this host's task."""
    clear_staging(config)
    make_directory(restore_folder(config), 0o700)
    make_directory(restore_folder(config) / STAGING, 0o700)
    return restore_folder(config) / STAGING


def clear_staging(config: ClusterConfig, cluster_id: str = "") -> None:
    """Delete any assembled backup, or only the one for this id: another restore may have taken over."""
    staging = restore_folder(config) / STAGING
    if cluster_id and not os.path.lexists(staged_backup(config, cluster_id)):
        return
    if os.path.lexists(staging):
        with acting_as(owner_of(restore_folder(config).parent)):
            system.remove_tree(staging)
