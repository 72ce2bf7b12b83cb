"""What processes may send and write while two releases run side by side: the *levels*.

A level is a number for what a release has begun to send or to write. A process reads everything of the
levels that it knows. It sends and writes only what belongs to the level that the cluster uses, or to a lower
one. So a process of the release before understands it, and the owner can go back to that release.

The used level rises when the owner finishes an upgrade (`cs-cluster upgrade --finish`), and never falls. Each
node stores it and says it in its heartbeats, and the highest one counts. A new cluster begins with the
highest level that all its nodes know.

To send or write something new, add a level here, and ask for it where the new thing *begins*:

    if self.host.level >= Level.ROSTERS:

What exists already is read and continued at any level. A process that has just started uses the first level
until it is told another one. Nothing has to ask before it sends a new field that its reader can ignore.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from enum import IntEnum
from pathlib import Path
from typing import Final, TypeVar

T = TypeVar("T")


class Level(IntEnum):
    """All levels, and what begins with each."""

    FIRST = 1
    """The first release that can run beside the next one."""
    HTTP = 2
    """Gateways send workers HTTP requests, and answers to them are stored."""
    ROSTERS = 3
    """The nodes that hold a partition group can change."""
    DIVISION = 4
    """A partition group can be divided."""
    PRIVACY = 5
    """Plugin secrets, erasure and export of users, salted password hashes, and the calls between parts that
    these need."""
    INPUTS = 6
    """The input stream, compact updates made by workers, and snapshots of large transient fields."""


KNOWN: Final = max(Level)
"""The highest level that this release knows."""
LOG_FORMATS: Final = {Level.FIRST: 3, Level.ROSTERS: 4}
"""The format of new segments of the write-ahead log, from each level that changes it on."""
SCHEMAS: Final = {Level.FIRST: "0004"}
"""The schema of the tables in PostgreSQL, from each level that changes it on."""
LEVEL_FILE: Final = "level"
"""In the folder of a node: the used level, as `gossip.placement.node_folder` stores it."""


def at(level: int, values: Mapping[Level, T]) -> T:
    """The value that counts at this level."""
    return values[max(since for since in values if since <= level)]


def stored_level(folders: Iterable[Path]) -> int | None:
    """The used level that nodes have stored in these folders, also while they run; None if all are new. Their
    gossip processes report damaged files."""
    return max(filter(None, map(_stored, folders)), default=None)


def _stored(folder: Path) -> int | None:
    try:
        return int(json.loads((folder / LEVEL_FILE).read_bytes().partition(b"\n")[0])["level"])
    except (OSError, ValueError, KeyError, TypeError):
        return Level.FIRST if (folder / "placement").exists() else None
