"""The files in a directory of scheduled backups, or in its remote copy. Pure.

Names say all that a restore must know to choose its files, so a listing is the only index:

    GAME-TIME-NODE-ID.backup                      a full backup
    GAME-ID.d/CHAIN-FIRST-LAST.step               an increment
    GAME-ID.d/CHAIN-FIRST-LAST.merged             the steps of up to an hour, as one increment
    GAME-ID.d/CHAIN-FIRST-LAST-TIME-NODE.base     that full backup was written between these two cuts
    GAME-ID.d/POSITION-LABEL.mark                 a restore point
    GAME-ID.d/POSITION-CHANGE.change              a `MarkedChange` that follows that restore point
    GAME-ID.d/continuous                          says that the remote gets increments

`ID` is the beginning of the cluster ID. `connserver.storage.change_log` explains chains and positions.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final, NamedTuple

from connserver.cluster.plugin_changes import DIGEST_CHARS, describe_version

TIME_FORMAT: Final = "%Y%m%dT%H%M%SZ"
ID_CHARS: Final = 8
FOLDER_SUFFIX: Final = ".d"
CONTINUOUS_FILE: Final = "continuous"
RESTORE: Final = "restore"
"""The label of the mark at which a restore replaced the game data."""
DEPLOY: Final = "deploy"
MAX_LABEL_CHARS: Final = 80
VERSION_CHARS: Final = 24
"""Keeps a name within the 143 characters that a `crypt` remote allows."""

_NAME: Final = r"(\w[\w.-]*)"
_ID: Final = r"([0-9a-f]{8})"
_TIME: Final = r"(\d{8}T\d{6}Z)"
_FOLDER: Final = rf"{_NAME}-{_ID}\.d/"
_INTERVAL: Final = rf"{_ID}-(\d{{1,13}})-(\d{{1,13}})"
_FULL: Final = re.compile(rf"{_NAME}-{_TIME}-{_NAME}-{_ID}\.backup")
_INCREMENT: Final = re.compile(rf"{_FOLDER}{_INTERVAL}\.(step|merged)")
_BASE: Final = re.compile(rf"{_FOLDER}{_INTERVAL}-{_TIME}-{_NAME}\.base")
_MARK: Final = re.compile(rf"{_FOLDER}(\d{{1,13}})-([\w.-]+)\.mark")
_CHANGE: Final = re.compile(rf"{_FOLDER}(\d{{1,13}})-(\w+(?:~[\w.-]*){{5}})\.change")


@dataclass(frozen=True, slots=True)
class Entry:
    """A file. `name` is its relative path, and `time` a Unix time."""

    name: str
    cluster: str
    cluster_id: str
    time: float


@dataclass(frozen=True, slots=True)
class Full(Entry):
    """A full backup, which was begun at `time`."""

    node: str


@dataclass(frozen=True, slots=True)
class Increment(Entry):
    """The objects that changed after the position `first`, as they were at `last`."""

    chain: str
    first: int
    last: int
    is_merged: bool


@dataclass(frozen=True, slots=True)
class Base(Entry):
    """Says that the backup named `full` has a state between two positions of a chain."""

    chain: str
    first: int
    last: int
    full: str


class MarkedChange(NamedTuple):
    """A plugin's change from the version `was` to `now`. An attach has "" before it, and a detach after.

    A deployment also has one with the action DEPLOY and no plugin, whose digest identifies what it deploys.
    """

    action: str
    plugin: str
    was: str
    was_digest: str
    now: str
    digest: str

    def __str__(self) -> str:
        former = describe_version(self.was, self.was_digest) if self.was_digest else "none"
        new = describe_version(self.now, self.digest) if self.digest else "none"
        return f"{self.plugin} {former} → {new}"

    def encode(self) -> str:
        """Return the shortened form that a file name has."""
        former = self.was[:VERSION_CHARS], self.was_digest[:DIGEST_CHARS]
        new = self.now[:VERSION_CHARS], self.digest[:DIGEST_CHARS]
        return "~".join(map(safe_in_name, (self.action, self.plugin, *former, *new)))


@dataclass(frozen=True, slots=True)
class ChangeFile(Entry):
    """Belongs to the mark with the same time. It is a separate file, which release 0.8.0 ignores."""

    change: MarkedChange


@dataclass(frozen=True, slots=True)
class Mark(Entry):
    """The time just before an operation. `label` is a verb, and for plugins a name: "reload game"."""

    label: str
    change_files: tuple[ChangeFile, ...] = ()
    """Filled in by `Catalog`. Restores and the marks of release 0.8.0 have none."""

    @property
    def changes(self) -> list[MarkedChange]:
        """What the operation set out to change."""
        return [file.change for file in self.change_files]

    @property
    def code(self) -> str:
        """The plugins' versions and digests before and after the operation, or ""."""
        return ", ".join(str(change) for change in self.changes if change.plugin)


def safe_in_name(text: str) -> str:
    """Replace the characters that not every remote allows."""
    return re.sub(r"[^A-Za-z0-9_.]", "-", text)


@lru_cache(maxsize=1 << 16)  # the job lists the same files every minute
def parse_name(name: str) -> Entry | None:
    """Return None for a file that someone else has named."""
    if match := _INCREMENT.fullmatch(name):
        cluster, cluster_id, chain, first, last, kind = match.groups()
        is_merged = kind == "merged"
        return Increment(
            name,
            cluster,
            cluster_id,
            int(last) / 1000,
            chain=chain,
            first=int(first),
            last=int(last),
            is_merged=is_merged,
        )
    if match := _BASE.fullmatch(name):
        cluster, cluster_id, chain, first, last, stamp, node = match.groups()
        full = f"{cluster}-{stamp}-{node}-{cluster_id}.backup"
        return Base(
            name,
            cluster,
            cluster_id,
            int(last) / 1000,
            chain=chain,
            first=int(first),
            last=int(last),
            full=full,
        )
    if match := _MARK.fullmatch(name):
        cluster, cluster_id, position, label = match.groups()
        return Mark(name, cluster, cluster_id, int(position) / 1000, label.replace("-", " ", 1))
    if match := _CHANGE.fullmatch(name):
        cluster, cluster_id, position, change = match.groups()
        return ChangeFile(name, cluster, cluster_id, int(position) / 1000, MarkedChange(*change.split("~")))
    if match := _FULL.fullmatch(name):
        cluster, stamp, node, cluster_id = match.groups()
        try:
            time = datetime.strptime(stamp, TIME_FORMAT).replace(tzinfo=UTC).timestamp()
        except ValueError:
            return None
        return Full(name, cluster, cluster_id, time, node)
    return None
