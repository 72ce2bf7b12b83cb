"""The part of a backup that is not in the database: its origin, the settings, libraries' names and web files.

They are a ZIP archive that follows the dump. `pg_restore` reads a dump from its start and ignores what
follows, and ZIP tools read an archive from its end, so both work on the same file.
"""

from __future__ import annotations

import mmap
import os
import shutil
import socket
import time
import tomllib
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from copy import copy
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path, PurePath, PurePosixPath
from typing import IO, Final
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile, ZipInfo

import msgspec

from connserver import system
from connserver.admin.backup.settings import settings_text
from connserver.admin.copies import is_copy, is_service
from connserver.admin.operations import Progress, ignore
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.feature_levels import stored_feature_level
from connserver.config import ClusterConfig
from connserver.config.rehearsals import is_isolated
from connserver.errors import ClusterError, ConnServerError
from connserver.system import postgres
from connserver.util.quantities import megabytes

MARKER: Final = b"\nConnServer backup: settings and web files\n"
"""Precedes the archive, and is also its comment. A file that has it only once was cut off."""
SETTINGS: Final = "cluster.toml"
REQUIREMENTS: Final = "requirements.txt"
FOR_VERSION: Final = "  # for the stored plugin version "
"""In REQUIREMENTS, stands between a library that the game has dropped and a digest."""
ORIGIN: Final = "origin.json"
TIME_FORMAT: Final = "%Y-%m-%dT%H:%M:%SZ"
ZIP_WRITE: Final = "w"
"""This mode is binary in a ZIP archive."""
WEB_PREFIX: Final = "web/"
MAX_SETTINGS_BYTES: Final = 1 << 20
CHUNK_BYTES: Final = 1 << 20


class Origin(AdminRecord):
    """Where and when a backup was written. `domain` is the one that the machine served, or ""."""

    cluster: str
    domain: str
    machine: str
    time: str
    is_copy: bool
    is_service: bool
    is_isolated: bool = False
    directory: str = ""
    """The cluster's state directory."""
    level: int = 0
    """The cluster's feature level, or 0 if the backup does not record it."""

    @classmethod
    def here(cls, config: ClusterConfig, as_of: float | None = None) -> Origin:
        """The origin of a backup that this machine writes, with the data of `as_of` or of now."""
        directory = config.local.state_dir / config.cluster.name
        return cls(
            cluster=config.cluster.name,
            domain=config.https.domain,
            machine=socket.gethostname(),
            time=time.strftime(TIME_FORMAT, time.gmtime(as_of)),
            is_copy=is_copy(config) or _was_run_by_dev(config),
            is_service=is_service(config),
            is_isolated=is_isolated(config),
            directory=str(directory),
            level=stored_feature_level(directory / node.name for node in config.nodes) or 0,
        )


def _was_run_by_dev(config: ClusterConfig) -> bool:
    """A command reads cluster.toml without the overrides of `dev`, so it sees production's domain."""
    from connserver.supervisor.interface.settings import read_settings

    with suppress(ClusterError):
        running = read_settings(config.local.state_dir / config.cluster.name)
        return any(each.local.open_login for each in running.values())
    return False


def append_attachments(
    stream: IO[bytes],
    config: ClusterConfig,
    progress: Progress,
    *,
    web_files: bool,
    as_of: float | None = None,
) -> int:
    """Append the archive to a dump, and return the number of web files in it."""
    postgres.stop_appending(stream)  # ZipFile goes back to complete each header
    stream.seek(0, os.SEEK_END)
    stream.write(MARKER)
    count = 0
    with ZipFile(stream, "w", ZIP_DEFLATED, compresslevel=1, strict_timestamps=False) as archive:
        archive.comment = MARKER
        archive.writestr(SETTINGS, settings_text(config))
        archive.writestr(ORIGIN, msgspec.json.encode(Origin.here(config, as_of)))
        if libraries := _libraries(config):
            archive.writestr(REQUIREMENTS, libraries)
        if not web_files:
            return 0
        for relative, path in _served_files(config, progress.say):
            progress.show(f"adding web files: {count:,}")
            archive.write(path, WEB_PREFIX + relative.as_posix())
            count += 1
    return count


def copy_attachments(backup: Path, stream: IO[bytes], as_of: float) -> None:
    """Append the archive of a verified backup, with the time of a later moment as that of its origin."""
    stream.write(MARKER)
    with ZipFile(backup) as source, ZipFile(stream, "w") as archive:
        archive.comment = MARKER
        origin = msgspec.json.decode(source.read(ORIGIN), type=Origin)
        origin = msgspec.structs.replace(origin, time=time.strftime(TIME_FORMAT, time.gmtime(as_of)))
        archive.writestr(ORIGIN, msgspec.json.encode(origin))
        for entry in source.infolist():
            if entry.filename != ORIGIN:
                with source.open(entry) as content, archive.open(copy(entry), ZIP_WRITE) as target:
                    shutil.copyfileobj(content, target, CHUNK_BYTES)


def source_digests(config: ClusterConfig) -> tuple[str, str]:
    """Return one digest that changes with the settings and libraries, and one for the web files."""
    settings = sha256((settings_text(config) + _libraries(config)).encode())
    web_files = sha256()
    with suppress(ClusterError, OSError):  # the files are being replaced, so the digest may as well differ
        for relative, path in _served_files(config, ignore):
            status = path.stat()
            web_files.update(f"{relative} {status.st_size} {status.st_mtime_ns}\n".encode())
    return settings.hexdigest(), web_files.hexdigest()


def _libraries(config: ClusterConfig) -> str:
    """The libraries that the game's directory declares, except by URL or path: those can hold passwords.

    A deployed game also needs those of the versions that workers import for their migrations back.
    """
    from packaging.requirements import Requirement
    from packaging.utils import canonicalize_name

    from connserver.admin.deploy.layout import RECORD, Record
    from connserver.plugin.requirements import Requirements, requirements_of

    libraries = [str(each) for _, each in Requirements([config.file.parent]).named if not each.url]
    names = {canonicalize_name(each.name) for _, each in requirements_of(config).named}
    chosen: dict[str, Requirement] = {}  # pip refuses two versions of a library
    with suppress(OSError, msgspec.DecodeError):
        record = msgspec.json.decode((config.file.parent.parent / RECORD).read_bytes(), type=Record)
        for digest, lines in record.requirements.items():
            # With an option such as --index-url, the bare name could install a stranger's package.
            with suppress(ValueError):
                for former in [Requirement(line.partition(" --")[0]) for line in lines]:
                    name = canonicalize_name(former.name)
                    if name in names or former.url:
                        continue
                    chosen.setdefault(name, former)
                    libraries.append(f"{chosen[name]}{FOR_VERSION}{digest}")
    return "".join(f"{line}\n" for line in libraries)


def former_libraries(file: Path) -> dict[str, list[str]]:
    """The libraries that only stored plugin versions of a backup declare, by the version's digest."""
    listed: dict[str, list[str]] = {}
    with suppress(ConnServerError), open_attachments(file) as attachments:  # the restore reports damage
        if attachments is None:
            return {}
        for line in attachments.requirements.decode(errors="replace").splitlines():
            library, _, digest = line.partition(FOR_VERSION)
            if digest:
                listed.setdefault(digest, []).append(library)
    return listed


def _served_files(config: ClusterConfig, warn: Callable[[str], None]) -> Iterator[tuple[PurePath, Path]]:
    """Yield the name and real path of each file that gateways serve, which excludes secrets and backups."""
    from connserver.runtime.web_files.lookup import WELL_KNOWN, is_hidden
    from connserver.runtime.web_files.site import Site

    if config.gateway.files is None:
        return
    site = Site(config.gateway.files, config)
    root = Path(os.path.realpath(site.directory))

    def walk(relative: PurePath, parents: tuple[Path, ...]) -> Iterator[tuple[PurePath, Path]]:
        try:
            str(relative).encode()
            real = Path(os.path.realpath(root / relative))
            if parents and not real.is_dir():
                if path := site.locate(relative):
                    yield relative, path
                return
            if not real.is_relative_to(root) or real in parents:
                return  # a link leads out of the directory, or back to a parent
            if site.private.classify_directory(real):
                return
            for child in sorted(real.iterdir()):
                is_well_known = child.name == WELL_KNOWN and not parents
                if is_well_known or not is_hidden(child.name):
                    yield from walk(relative / child.name, (*parents, real))
        except OSError as error:
            warn(f"Warning: the backup lacks {root / relative}: {error.strerror}.")
        except UnicodeEncodeError:
            warn(f"Warning: the backup lacks {str(root / relative)!a}: its name is not UTF-8.")

    yield from walk(PurePath(), ())
    if Path(os.path.realpath(site.directory)) != root:  # the previous version may be partly deleted
        raise ClusterError("the web files were replaced during the backup; run the command again")


@dataclass(frozen=True, slots=True)
class Attachments:
    """The settings, as the text of a cluster.toml, the requirements.txt and the web files of a backup."""

    settings: str
    requirements: bytes
    web_files: list[ZipInfo]
    origin: Origin | None
    """None in a backup of release 0.6.0 or earlier."""
    _archive: ZipFile

    def verify(self, show: Callable[[str], None]) -> None:
        """Read every web file, which checks its CRC."""
        for number, entry in enumerate(self.web_files):
            show(f"reading web files: {number:,} of {len(self.web_files):,}")
            with self._archive.open(entry) as source:
                while source.read(CHUNK_BYTES):
                    pass

    def are_in(self, folder: Path) -> bool:
        """Whether a directory has all these web files, unchanged."""
        for entry in self.web_files:
            crc = 0
            try:
                with _web_path(folder, entry).open("rb") as file:
                    while chunk := file.read(CHUNK_BYTES):
                        crc = zlib.crc32(chunk, crc)
            except OSError, ClusterError:
                return False
            if crc != entry.CRC:
                return False
        return True

    def write_web_files(self, folder: Path, show: Callable[[str], None]) -> None:
        """Write the web files into an empty directory."""
        needed = sum(entry.file_size for entry in self.web_files)
        free = shutil.disk_usage(folder).free
        if needed > free:
            raise ClusterError(
                f"the web files need {megabytes(needed)}, and {folder.parent} has {megabytes(free)} free; "
                "free some space, or restore on another disk"
            )
        for number, entry in enumerate(self.web_files):
            show(f"writing web files: {number:,} of {len(self.web_files):,}")
            path = _web_path(folder, entry)
            path.parent.mkdir(parents=True, exist_ok=True)
            with self._archive.open(entry) as source, path.open("xb") as target:
                shutil.copyfileobj(source, target, CHUNK_BYTES)


def _web_path(folder: Path, entry: ZipInfo) -> Path:
    """Where a web file belongs. A name that is harmless on Linux can be a drive or a device on Windows."""
    name = entry.filename.removeprefix(WEB_PREFIX)
    if not system.is_safe_relative_path(name):
        raise ClusterError(
            f"the backup has a web file named {name[:80]!r}, which is not a valid name on this system; "
            "rename it and write a new backup, or restore with your own cluster.toml and web files"
        )
    return folder / name


@contextmanager
def open_attachments(file: Path) -> Iterator[Attachments | None]:
    """Yield a backup's attachments, or None if it has none. ClusterError if damaged."""
    from connserver.storage.backup_file import require_signature

    require_signature(file)
    with file.open("rb") as stream, mmap.mmap(stream.fileno(), 0, access=mmap.ACCESS_READ) as content:
        last = content.rfind(MARKER)
    if last < 0:
        yield None
        return
    try:
        if last + len(MARKER) != file.stat().st_size:
            raise BadZipFile("it is truncated")
        with ZipFile(file) as archive:
            yield _read(archive)
    except (BadZipFile, EOFError, NotImplementedError, zlib.error) as error:
        raise ClusterError(
            f"{file} has damaged settings or web files ({error}); use another backup, or restore only its "
            "game data, with your own cluster.toml and web files"
        ) from None


def _read(archive: ZipFile) -> Attachments:
    try:
        with archive.open(SETTINGS) as source:
            settings = source.read(MAX_SETTINGS_BYTES).decode()
        tomllib.loads(settings)
    except KeyError, ValueError:
        raise BadZipFile(f"{SETTINGS} cannot be read") from None
    web_files = [entry for entry in archive.infolist() if entry.filename.startswith(WEB_PREFIX)]
    for entry in web_files:
        path = PurePosixPath(entry.filename)
        if ".." in path.parts or path.as_posix() != entry.filename:
            raise BadZipFile(f"{entry.filename[:80]!r} is not a valid name")
    requirements = b""
    with suppress(KeyError), archive.open(REQUIREMENTS) as source:
        requirements = source.read(MAX_SETTINGS_BYTES)
    origin = None
    with suppress(KeyError, ValueError, msgspec.DecodeError), archive.open(ORIGIN) as source:
        origin = msgspec.json.decode(source.read(MAX_SETTINGS_BYTES), type=Origin)
    return Attachments(settings, requirements, web_files, origin, archive)
