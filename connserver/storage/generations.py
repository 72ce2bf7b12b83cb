"""Tracks which generation of the archive a machine's embedded database is, and sets a replaced one aside.

Invariant: a database is deleted only by an operator, because it may have the only copy of the history.
"""

from __future__ import annotations

from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from typing import Final

from connserver import system
from connserver.errors import StorageError
from connserver.storage.embedded import DATA_FOLDER
from connserver.storage.history_files import MARKER
from connserver.storage.replacement import FIRST_GENERATION
from connserver.util.files import make_directory, replace_file

FILE: Final = "generation"
SET_ASIDE_PREFIX: Final = "replaced-"
SETTLED_FILE: Final = "settled"
HANDED_OVER_FILE: Final = "handed-over"


def stored_generation(storage: Path) -> int:
    """The generation of the database in this directory, or 0 if there is none."""
    if not (storage / DATA_FOLDER).exists():
        return 0
    try:
        return int(system.read_file(storage / FILE))
    except FileNotFoundError:
        return FIRST_GENERATION
    except ValueError:
        raise StorageError(f"{storage / FILE} is damaged; write the archive's generation into it") from None


def begin_generation(storage: Path, generation: int) -> None:
    """Record the generation of the database that is about to be created."""
    replace_file(storage / FILE, f"{generation}\n")


def set_aside(storage: Path, cluster: str) -> Path:
    """Move the stopped database into a new state directory, where `backup` can read it. Returns that."""
    names = (f"{SET_ASIDE_PREFIX}{datetime.now(UTC):%Y%m%d}-{number}" for number in count(1))
    state = next(storage / name for name in names if not (storage / name).exists())
    target = storage_in(state, cluster)
    for folder in (state, target.parent, target):
        make_directory(folder, 0o711)
        system.sync_directory(folder.parent)
    if (storage / MARKER).exists():
        system.replace(storage / MARKER, target / MARKER)
    system.replace(storage / DATA_FOLDER, target / DATA_FOLDER)
    system.sync_directory(target)
    system.sync_directory(storage)
    return state


def set_aside_databases(storage: Path) -> list[Path]:
    """The results of `set_aside` that the operator has not deleted."""
    return sorted(storage.glob(f"{SET_ASIDE_PREFIX}*"))


def storage_in(folder: Path, cluster: str) -> Path:
    """The storage directory in a result of `set_aside`."""
    return folder / cluster / folder.parent.name


def mark_settled(folder: Path) -> None:
    """Record that the history of a database was handed over or given up. Later erasures have missed it."""
    replace_file(folder / SETTLED_FILE, "")


def mark_handed_over(folder: Path) -> None:
    """Settle a database whose history the current one has received."""
    mark_settled(folder)
    replace_file(folder / HANDED_OVER_FILE, "")


def is_handed_over(folder: Path) -> bool:
    """Whether another database is known to have received the history of a result of `set_aside`."""
    return (folder / HANDED_OVER_FILE).exists()


def is_settled(folder: Path) -> bool:
    """Whether the cluster has no more use for a result of `set_aside`."""
    return (folder / SETTLED_FILE).exists()
