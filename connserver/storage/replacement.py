"""Records the database that has replaced a lost one, after `cs-cluster storage move` or a failover.

Nodes gossip the replacement, and adopt the one with the highest generation. Each host stores it in the
cluster's directory, where all its processes find it without a restart. A machine that returns with the lost
database therefore does not use it again.

A replacement overrides only the DSNs that it has replaced on this host. Any other DSN in the configuration,
for example with a new password, takes precedence.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from connserver import system
from connserver.cluster.messages import ArchiveReplacement
from connserver.util.files import replace_file
lazy from connserver.config import ClusterConfig

FILE: Final = "archive.secret"
FIRST_GENERATION: Final = 1
"""That of the embedded database with which a cluster started."""
HISTORY_WAIT_S: Final = 24 * 3_600
"""How long a new holder awaits the history of the former one. Erasures cannot finish meanwhile."""


class _Stored(msgspec.Struct, frozen=True):
    current: ArchiveReplacement = msgspec.field(default_factory=ArchiveReplacement)
    proposal: ArchiveReplacement = msgspec.field(default_factory=ArchiveReplacement)
    replaces: tuple[str, ...] = ()


def replacement_file(config: ClusterConfig) -> Path:
    """Return the path of this host's record, which need not exist."""
    return config.local.state_dir / config.cluster.name / FILE


def _read(config: ClusterConfig) -> _Stored:
    try:
        return msgspec.json.decode(system.read_file(replacement_file(config)), type=_Stored)
    except OSError, msgspec.DecodeError:
        return _Stored()  # the other nodes supply it again


def stored_replacement(config: ClusterConfig) -> ArchiveReplacement:
    """Return the newest replacement. Its `dsn` is "" if there is none, or the configuration supersedes it."""
    stored = _read(config)
    is_current = config.storage.dsn in (stored.current.dsn, *stored.replaces)
    return stored.current if is_current else ArchiveReplacement(stored.current.generation)


def stored_proposal(config: ClusterConfig) -> ArchiveReplacement:
    """Return the latest proposal that this host has accepted; see `gossip.archive_choice`."""
    return _read(config).proposal


def store_replacement(
    config: ClusterConfig, new: ArchiveReplacement, proposal: ArchiveReplacement | None = None
) -> None:
    """Make all processes of this host use another database. Raises OSError."""
    old = _read(config)
    replaces = sorted({*old.replaces, old.current.dsn or config.storage.dsn, config.storage.dsn})
    stored = _Stored(new, proposal or old.proposal, tuple(replaces))
    replace_file(replacement_file(config), msgspec.json.encode(stored).decode())


def fails_over(config: ClusterConfig) -> bool:
    """Whether this host shares an embedded PostgreSQL with others, any of which can take it over."""
    return config.shares_embedded and len(config.host_nodes) == 1 and not external_dsn(config)


def external_dsn(config: ClusterConfig) -> str:
    """Return the DSN of the database that has the archive, or "" for the embedded PostgreSQL."""
    return stored_replacement(config).dsn or config.storage.dsn
