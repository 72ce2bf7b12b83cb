"""Stages an upload as a complete game, and moves it into the directory that the service uses, or back.

Files are replaced one by one, so that the server's own files, such as its secrets, never move. Players do not
see the mix in between: plugins and published web files are served from the cluster's state.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import mkdtemp

import msgspec
from msgspec.structs import replace

from connserver import system
from connserver.admin.deploy.cluster_settings import settings_digest
from connserver.admin.deploy.layout import GAME, MANIFEST, RECORD, SETTINGS, Manifest, Record, digest_of
from connserver.admin.deploy.provenance import describe_provenance
from connserver.config.load import SECRET_FILE
from connserver.errors import ClusterError
from connserver.util.files import Owner, give_file, replacing
from connserver.util.text_file import decode_text


class GameDirectory:
    """The game's directory `path` in `home`, and its next version in `staged`."""

    def __init__(self, upload: Path) -> None:
        self.upload = upload
        self.home = upload.parents[1]
        self.path = self.home / GAME
        self.staged = upload / GAME
        self.manifest = msgspec.json.decode((upload / MANIFEST).read_bytes(), type=Manifest)
        self._previous = upload / "previous"
        """Hard links to the files from before the first `switch`, for `restore`. It appears atomically."""
        self._switched = upload / "switched"
        """A marker for a completed `switch`. It is on disk, because each stage is a separate process."""
        self.record = Record()
        with suppress(FileNotFoundError):
            self.record = msgspec.json.decode((self.home / RECORD).read_bytes(), type=Record)

    def stage(self) -> None:
        """Complete the upload with the files that have not changed. Raises ClusterError."""
        deployed = self.record.provenance
        if deployed is not None and deployed != self.manifest.follows:
            raise ClusterError(f"another version was just {describe_provenance(deployed)}; deploy again")
        for name in self.manifest.replaced_secrets:  # the service must be able to read it at once
            status = (self.path / name).stat()
            (self.staged / name).chmod(status.st_mode & 0o777)
            give_file(self.staged / name, Owner(status.st_uid, status.st_gid))
        for name, digest in self.manifest.files.items():
            file = self.staged / name
            if not file.exists() and (self.path / name).is_file():
                _link(self.path / name, file)
            if not file.is_file() or digest_of(file) != digest:
                raise ClusterError(f"{name} has changed during the deployment; deploy again")

    @contextmanager
    def with_own_files(self) -> Iterator[None]:
        """Let the staged game have the server's own files too, such as local.toml and secrets."""
        own = [name for name in _names(self.path) if name not in self.record.files]
        linked = [name for name in own if not os.path.lexists(self.staged / name)]
        try:
            for name in linked:
                _link(self.path / name, self.staged / name)
            yield
        finally:
            for name in linked:
                (self.staged / name).unlink(missing_ok=True)

    @property
    def is_switched(self) -> bool:
        """Whether the game's directory has the staged files."""
        return self._switched.exists()

    def switch(self) -> None:
        """Put the staged files in, and take the obsolete ones out. This can follow `restore`, or itself."""
        new = self._staged_record()
        secrets = self.manifest.secrets
        names = sorted({*self.record.files, *new.files} - {*secrets})
        # Recorded first, so that a deployment after a power failure knows which files are not the server's.
        self._write_record(replace(new, files=names, settings=[*self.record.settings, *new.settings]))
        if not self._previous.exists():
            copy = Path(mkdtemp(dir=self.upload))
            for name in (*names, *self.manifest.replaced_secrets):
                if (self.path / name).is_file():
                    _link(self.path / name, copy / name)
            copy.replace(self._previous)
        for name in secrets:
            if not os.path.lexists(self.path / name):
                _move(self.staged / name, self.path / name)
        self._mirror(self.staged, [*new.files, *self.manifest.replaced_secrets])
        self._switched.mkdir(exist_ok=True)

    def commit(self) -> None:
        """Record that the staged game is the deployed one."""
        self._write_record(self._staged_record())

    def record_requirements(self, requirements: dict[str, list[str]]) -> None:
        """See `Record`."""
        self._write_record(replace(self.record, requirements=requirements))

    def restore(self) -> None:
        """Undo `switch`, also a partial one or that of another process. New secrets stay."""
        if self._previous.exists():
            self._mirror(self._previous, _names(self._previous))
            with suppress(OSError):  # a full disk must not prevent the way back
                self._write_record(replace(self.record, provenance=self.manifest.follows))
        if self.is_switched:
            self._switched.rmdir()

    def _staged_record(self) -> Record:
        """The staged cluster.toml differs from the uploaded one if it has got the cluster's nodes."""
        text = decode_text((self.staged / SETTINGS).read_bytes())
        settings = [self.manifest.files[SETTINGS], digest_of(self.staged / SETTINGS), settings_digest(text)]
        files = sorted({*_names(self.staged)} - {*self.manifest.secrets})
        return Record(files, settings, self.record.requirements, self.manifest.provenance)

    def _mirror(self, source: Path, names: list[str]) -> None:
        """Link the files `names` of `source` into the game's directory, and delete the other recorded files.

        Each file is replaced atomically, and cluster.toml last.
        """
        for name in sorted({*self.record.files} - {*names}):
            if (self.path / name).is_file():
                (self.path / name).unlink()
                self._remove_empty_directories(name)
        system.sync_disks()  # the content of a file must be on disk before its new name is
        for name in sorted(names, key=lambda name: name == SETTINGS):
            current = self.path / name
            link = self.upload / "link"
            if not (current.exists() and current.samefile(source / name)):
                link.unlink(missing_ok=True)
                _link(source / name, link)
                _move(link, current)
        system.sync_disks()

    def make_room(self, record: Record) -> None:
        """Prepare for the files of a machine with this record. Those of earlier attempts are set aside."""
        for name in {*record.files, *self.record.files, *self.manifest.secrets, SETTINGS, SECRET_FILE}:
            if os.path.lexists(self.path / name):
                _move(self.path / name, self.home / f"before-join-{self.upload.name}" / name)
        self._write_record(record)

    def _remove_empty_directories(self, name: str) -> None:
        with suppress(OSError):
            for parent in Path(name).parents[:-1]:
                (self.path / parent).rmdir()

    def _write_record(self, record: Record) -> None:
        with replacing(self.home / RECORD, mode=0o644) as stream:  # the service reads it for backups
            stream.write(msgspec.json.encode(record))
        self.record = record


def _names(directory: Path) -> list[str]:
    """The relative paths of everything but directories. Python's caches are left out."""
    paths = (path for path in directory.rglob("*") if path.is_symlink() or not path.is_dir())
    return [path.relative_to(directory).as_posix() for path in paths if path.parent.name != "__pycache__"]


def _link(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    os.link(source, target, follow_symlinks=False)


def _move(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    source.replace(target)
