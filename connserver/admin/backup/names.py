"""The files in a directory of scheduled backups, or in its remote copy. Pure.

Names say all that a restore must know to choose its files, so a listing is the only index:

    GAME-TIME-NODE-ID.backup                      a full backup
    GAME-ID.d/CHAIN-FIRST-LAST.step               an increment
    GAME-ID.d/CHAIN-FIRST-LAST.merged             the steps of up to an hour, as one increment
    GAME-ID.d/CHAIN-FIRST-LAST-TIME-NODE.base     that full backup was written between these two cuts
    GAME-ID.d/POSITION-LABEL.mark                 a restore point
    GAME-ID.d/POSITION-CHANGE.change              a `MarkedChange` that follows that restore point
    GAME-ID.d/continuous                          says that the remote gets increments
    GAME-descent.d/ID-POSITION-ID-END-CHAINS.ROLE a `Succession`

`ID` is the beginning of the cluster ID. `connserver.storage.change_log` explains chains and positions.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final, Literal, NamedTuple, TypeAlias, cast

from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.plugin_changes import DIGEST_CHARS, describe_version

TIME_FORMAT: Final = "%Y%m%dT%H%M%SZ"
ID_CHARS: Final = 8
FOLDER_SUFFIX: Final = ".d"
CONTINUOUS_FILE: Final = "continuous"
RESTORE: Final = "restore"
"""The label of the mark at which a restore replaced the game data."""
DEPLOY: Final = "deploy"
APPLIED: Final = "applied"
MAX_LABEL_CHARS: Final = 80
VERSION_CHARS: Final = 24
MAX_CHAINS: Final = 9
"""These limits keep a name within the 143 characters that a `crypt` remote allows."""

Role: TypeAlias = Literal["former", "source", "rival"]
"""What a restore replaces: the machine's own data, other data that it loads, or a branch that it rejects."""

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
_SUCCESSION: Final = re.compile(
    rf"{_NAME}-descent\.d/{_ID}-(\d{{1,13}})-{_ID}-(\d{{1,13}})((?:-[0-9a-f]{{8}})*)\.(former|source|rival)"
)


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
    One with the action APPLIED and no plugin records that the operation has switched a group.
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
    """Belongs to the mark with the same time."""

    change: MarkedChange


@dataclass(frozen=True, slots=True)
class Mark(Entry):
    """The time just before an operation. `label` is a verb, and for plugins a name: "reload game"."""

    label: str
    change_files: tuple[ChangeFile, ...] = ()
    """Filled in by `Catalog`. Restores have none, and other stored marks can lack them."""

    @property
    def changes(self) -> list[MarkedChange]:
        """What the operation set out to change."""
        return [file.change for file in self.change_files if file.change.action != APPLIED]

    @property
    def is_applied(self) -> bool:
        """Whether its command has recorded that it took effect. A killed command records nothing."""
        return any(file.change.action == APPLIED for file in self.change_files)

    @property
    def code(self) -> str:
        """The plugins' versions and digests before and after the operation, or ""."""
        return ", ".join(str(change) for change in self.changes if change.plugin)


class Ending(AdminRecord):
    """Where replaced game data ended for its successor: at `time` by its own clock.

    A server whose clock goes back starts a new chain. If `chains` are listed, any other one is thus later.
    """

    cluster_id: str
    role: Role
    time: float
    chains: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Succession(Entry):
    """Says that `cluster_id` has replaced other game data. `time` is that of the restore's mark."""

    ending: Ending


def is_restore_mark(entry: Entry) -> bool:
    """Whether a file marks the time at which its game data was replaced."""
    return isinstance(entry, Mark) and entry.label == RESTORE


def records_descent(entry: Entry) -> bool:
    """Whether a file says that game data was replaced, in this release's form or in that of 0.8.0."""
    return isinstance(entry, Succession) or is_restore_mark(entry)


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
    if match := _SUCCESSION.fullmatch(name):
        cluster, cluster_id, position, replaced_id, end, chains, role = match.groups()
        ending = Ending(replaced_id, cast("Role", role), int(end) / 1000, tuple(chains.split("-")[1:]))
        return Succession(name, cluster, cluster_id, int(position) / 1000, ending)
    if match := _FULL.fullmatch(name):
        cluster, stamp, node, cluster_id = match.groups()
        try:
            time = datetime.strptime(stamp, TIME_FORMAT).replace(tzinfo=UTC).timestamp()
        except ValueError:
            return None
        return Full(name, cluster, cluster_id, time, node)
    return None
