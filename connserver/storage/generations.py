"""Tracks which generation of the archive a machine's embedded database is, and sets a replaced one aside.

Invariant: a database is never deleted, because it may have the only copy of the change history.
"""

from __future__ import annotations

from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from typing import Final

from connserver import system
from connserver.errors import StorageError
from connserver.storage.embedded import DATA_FOLDER
from connserver.storage.replacement import FIRST_GENERATION
from connserver.util.files import make_directory, replace_file

FILE: Final = "generation"
SET_ASIDE_PREFIX: Final = "replaced-"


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
    target = state / cluster / storage.name
    for folder in (state, target.parent, target):
        make_directory(folder, 0o711)
        system.sync_directory(folder.parent)
    system.replace(storage / DATA_FOLDER, target / DATA_FOLDER)
    system.sync_directory(target)
    system.sync_directory(storage)
    return state


def set_aside_databases(storage: Path) -> list[Path]:
    """The results of `set_aside` that the operator has not deleted."""
    return sorted(storage.glob(f"{SET_ASIDE_PREFIX}*"))
