"""Records the database that `cs-cluster storage move` has put in the place of a lost one.

Nodes gossip the replacement, and adopt the one with the highest generation. Each host stores it in the
cluster's directory, where all its processes find it without a restart. A machine that returns with the lost
database therefore does not use it again.

A replacement overrides only the DSNs that it has replaced on this host. Any other DSN in the configuration,
for example with a new password, takes precedence.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from connserver import system
from connserver.cluster.messages import ArchiveReplacement
from connserver.util.files import replace_file

if TYPE_CHECKING:
    from connserver.config import ClusterConfig


FILE: Final = "archive.secret"


class _Stored(msgspec.Struct, frozen=True):
    generation: int = 0
    dsn: str = ""
    replaces: tuple[str, ...] = ()


def replacement_file(config: ClusterConfig) -> Path:
    """Return the path of this host's record, which need not exist."""
    return config.local.state_dir / config.cluster.name / FILE


def _read(config: ClusterConfig) -> _Stored:
    try:
        return msgspec.json.decode(system.read_file(replacement_file(config)), type=_Stored)
    except (OSError, msgspec.DecodeError):
        return _Stored()  # the other nodes supply it again


def stored_replacement(config: ClusterConfig) -> ArchiveReplacement:
    """Return the newest replacement. Its `dsn` is "" if there is none, or the configuration supersedes it."""
    stored = _read(config)
    is_current = config.storage.dsn in (stored.dsn, *stored.replaces)
    return ArchiveReplacement(stored.generation, stored.dsn if is_current else "")


def store_replacement(config: ClusterConfig, new: ArchiveReplacement) -> None:
    """Make all processes of this host use another database. Raises OSError."""
    old = _read(config)
    replaces = sorted({*old.replaces, old.dsn, config.storage.dsn} - {""})
    stored = _Stored(new.generation, new.dsn, tuple(replaces))
    replace_file(replacement_file(config), msgspec.json.encode(stored).decode())


def external_dsn(config: ClusterConfig) -> str:
    """Return the DSN of the database that has the archive, or "" for the embedded PostgreSQL."""
    return stored_replacement(config).dsn or config.storage.dsn
