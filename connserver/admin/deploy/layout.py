"""What both ends of a deployment agree on: the server's directories, and the records in them."""

from __future__ import annotations

from hashlib import file_digest
from pathlib import Path
from typing import Final

from msgspec import Struct, field

from connserver.admin.backup.ambiguity import Ambiguity, AmbiguousMark
from connserver.config import service_unit
from connserver.config.active_settings import InForce
from connserver.errors import ClusterError

HOME_PREFIX: Final = service_unit.HOME_PREFIX
"""Followed by the cluster's name. All other names here are entries of that directory."""
GAME: Final = "game"
ENVIRONMENTS: Final = "environments"
UPLOADS: Final = "uploads"
RECORD: Final = "deployed.json"
UPDATE: Final = "update.json"
UNFINISHED: Final = "update.unfinished"
LOG: Final = "deploy.log"
UPGRADE_BACKUP: Final = "before-upgrade.backup"
RETIRED_BACKUP: Final = "old-formats.backup"
"""Replaces UPGRADE_BACKUP for data of a retired feature level, so that later deployments keep it."""

SETTINGS: Final = "cluster.toml"
MANIFEST: Final = "manifest.json"
BACKUP: Final = "restore.backup"
RESTORE_REQUEST: Final = "restore.json"
RESTORE_ORDER: Final = "restore-order.json"
"""Entries of an upload, which also has a GAME."""

REPLY_MARKER: Final = "connserver-reply:"
TAKEN_OVER: Final = "another deployment has taken over; deploy again when it has ended"
"""The message of `TakenOver`. install.sh has a copy."""


class TakenOver(ClusterError):
    """A stage is locked out or superseded by another deployment."""


class Reply(Struct, frozen=True):
    """How a stage has ended. It follows REPLY_MARKER in the last line of the output, but not of the log."""

    result: str = ""
    error: str = ""
    is_taken_over: bool = False
    ambiguity: Ambiguity | None = None

    @classmethod
    def of_error(cls, error: Exception) -> Reply:
        """The reply from which `run_stage` raises the same kind of error."""
        ambiguity = error.ambiguity if isinstance(error, AmbiguousMark) else None
        return cls(error=str(error), is_taken_over=isinstance(error, TakenOver), ambiguity=ambiguity)


class Provenance(Struct, frozen=True, kw_only=True):
    """When a version was deployed, and from which USER@HOST:DIRECTORY. `commit` is "" without Git."""

    time: str
    checkout: str
    commit: str = ""
    has_edits: bool = False


class Manifest(Struct, frozen=True, kw_only=True):
    """The game that an upload asks for. Paths are relative to the game's directory.

    * `files`: the SHA-256 of every file, including those that the server already has.
    * `secrets`: files that are created if missing, and never removed. Only `replaced_secrets` change.
    * `allow_deletion`: the new settings and plugins may delete game data.
    * `allow_harm`: the new plugins may harm it.
    * `is_joining`: the machine joins or rejoins its cluster, and needs only this upload's environment.
    * `expects_no_backups`: the game starts without data, which is a mistake if `copy_to` has its backups.
    * `drops_nodes`: cluster.toml names the machines of a former cluster, which one local node replaces.
    * `provenance`, `follows`: that of this version, and of the one that its plan has found.
    * `machines`: how many the cluster has after the deployment.
    """

    files: dict[str, str]
    secrets: list[str]
    allow_deletion: bool
    allow_harm: bool = False
    is_joining: bool = False
    expects_no_backups: bool = False
    drops_nodes: bool = False
    replaced_secrets: tuple[str, ...] = ()
    provenance: Provenance | None = None
    follows: Provenance | None = None
    machines: int = 1


class Record(Struct, frozen=True):
    """What deployments have put into the game's directory. All other files there are the server's own.

    `settings` has the digests of their cluster.toml; a file with another one was edited on the server.
    `requirements` has the lines for pip of each plugin version that workers may import, by its digest.
    """

    files: list[str] = field(default_factory=list)
    settings: list[str] = field(default_factory=list)
    requirements: dict[str, list[str]] = field(default_factory=dict)
    provenance: Provenance | None = None


class JoinOrder(Struct, frozen=True):
    """An invitation, the address of the machine that uses it, and the record of the one that gave it."""

    endpoint: str
    token: str
    host: str
    record: Record


class AddressOrder(Struct, frozen=True):
    """The cluster's settings with new addresses, and whether one of those is the receiver's."""

    settings: InForce
    has_moved: bool


def digest_of(file: Path) -> str:
    """The SHA-256 of a file, as `sha256sum` prints it."""
    with file.open("rb") as stream:
        return file_digest(stream, "sha256").hexdigest()
