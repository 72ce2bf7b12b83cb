"""The version of the web files that `cs-cluster files publish` has distributed, as one host stores it.

Each version is a directory with a manifest and the files. The link `current` names the one that is served, so
a host switches atomically, and only after it has verified every file. The newest version wins on all hosts;
one without files means that gateways serve the directory in `[gateway] files` again. On Windows, `current`
is a file that contains the name.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

from connserver import system
from connserver.config import ClusterConfig
from connserver.errors import ClusterError
from connserver.runtime.file_transfer import FileEntry, download, target_of
from connserver.util.files import replace_file
from connserver.util.quantities import megabytes

FOLDER: Final = "web.d"
"""In the cluster's state directory. The dot keeps it apart from the names of nodes."""
CURRENT, MANIFEST, FILES, LOCK = "current", "manifest.json", "files", "lock"
MAX_BYTES: Final = 4 << 30
SPARE_BYTES: Final = 256 << 20
"""Left free on the disk, which also holds the write-ahead log."""


class Version(msgspec.Struct, frozen=True, order=True):
    """Identifies a publication: its Unix time in milliseconds, and a hash of its files."""

    published_ms: int = 0
    digest: str = ""


class Manifest(msgspec.Struct, frozen=True, tag=True):
    """A publication and its files."""

    published_ms: int = 0
    files: tuple[FileEntry, ...] = ()

    @property
    def version(self) -> Version:
        """The digest is "" if there are no files."""
        digest = sha256(msgspec.json.encode(self.files)).hexdigest()[:12] if self.files else ""
        return Version(self.published_ms, digest)

    @property
    def size(self) -> int:
        """The size of all files in bytes."""
        return sum(entry.size for entry in self.files)


class PublishedFiles:
    """The published files of the host with this configuration.

    A mirror (`mirror.py`) accepts older versions too, and its disk has no write-ahead log.
    """

    def __init__(self, config: ClusterConfig, *, is_mirror: bool = False) -> None:
        self._is_mirror = is_mirror
        self._folder = config.local.state_dir / config.cluster.name / FOLDER
        self._linked_directory = self._folder / CURRENT / FILES

    @property
    def directory(self) -> Path:
        """Where the files of the current version are. It exists only if there are any."""
        if not system.HAS_SYMBOLIC_LINKS:
            with suppress(OSError, ValueError):
                return self._folder / system.read_file(self._folder / CURRENT).decode() / FILES
        return self._linked_directory

    def manifest(self) -> Manifest:
        """Read the current manifest. If it is missing or damaged, any peer's version counts as newer."""
        try:
            return msgspec.json.decode(system.read_file(self.directory.with_name(MANIFEST)), type=Manifest)
        except OSError, msgspec.DecodeError:
            return Manifest()

    def install(
        self, manifest: Manifest, fetch: Callable[[FileEntry, int], bytes], show: Callable[[str], None]
    ) -> None:
        """Download a version and switch to it, unless this host has a newer one.

        Reuses unchanged files, and those that an interrupted call has completed. Raises ClusterError or
        OSError. Call it as the account that runs the cluster.
        """
        self._folder.mkdir(parents=self._is_mirror, exist_ok=True)
        with (self._folder / LOCK).open("ab") as lock:
            system.lock_file(lock)
            current = self.manifest()
            if manifest.version <= current.version and not self._is_mirror:
                return
            staging = self._folder / f"{manifest.published_ms}-{manifest.version.digest}"
            staging.mkdir(exist_ok=True)
            self._link_unchanged({*manifest.files} & {*current.files}, staging / FILES)
            self._refuse_full_disk(manifest, staging / FILES)
            download({target_of(staging / FILES, entry): entry for entry in manifest.files}, fetch, show)
            replace_file(staging / MANIFEST, msgspec.json.encode(manifest).decode())
            self._switch_to(staging.name)
            for other in self._folder.iterdir():
                if other.name not in (CURRENT, LOCK, staging.name):
                    # Downloads in progress keep their open files. Windows may then keep the directory too,
                    # until the next installation.
                    shutil.rmtree(other, ignore_errors=True)

    def _switch_to(self, name: str) -> None:
        if system.HAS_SYMBOLIC_LINKS:
            link = self._folder / f"{CURRENT}.new"
            link.unlink(missing_ok=True)
            link.symlink_to(name)
            link.replace(self._folder / CURRENT)
        else:
            replace_file(self._folder / CURRENT, name)

    def _link_unchanged(self, entries: set[FileEntry], directory: Path) -> None:
        for entry in entries:
            target = target_of(directory, entry)
            target.parent.mkdir(parents=True, exist_ok=True)
            with suppress(OSError):  # it is downloaded instead
                target.hardlink_to(target_of(self.directory, entry))

    def _refuse_full_disk(self, manifest: Manifest, directory: Path) -> None:
        needed = sum(entry.size for entry in manifest.files if not target_of(directory, entry).exists())
        spare = 0 if self._is_mirror else SPARE_BYTES
        if needed and needed + spare > shutil.disk_usage(self._folder).free:
            raise ClusterError(
                f"the disk of {self._folder} has no space for {megabytes(needed)} of files; free some space"
            )
