"""Checks single files of a backup directory. The `verify` functions raise DamagedFile."""

from __future__ import annotations

import hashlib
from pathlib import Path

import msgspec

from connserver.admin.backup.names import Base, Increment
from connserver.errors import ConnServerError
from connserver.storage.increment_file import DamagedFile, Header, read_increment, verify_checksum


class BaseRecord(msgspec.Struct, frozen=True):
    """The JSON in a `.base` file: the hash of the verified full backup, and digests of its sources."""

    sha256: str
    settings: str = ""
    web_files: str = ""


def read_base(folder: Path, base: Base) -> BaseRecord | None:
    """Return None if the file is missing or damaged. A restore needs only its name."""
    try:
        return msgspec.json.decode((folder / base.name).read_bytes(), type=BaseRecord)
    except FileNotFoundError, msgspec.DecodeError, UnicodeDecodeError:
        return None


def hash_file(path: Path) -> str:
    """Return the SHA-256 hash of a file."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def verify_base(folder: Path, full: str, base: Base | None, storage_dir: Path | None = None) -> None:
    """Check a full backup: by the hash in its base, or else by reading its objects, which is much slower."""
    from connserver.admin.backup.verify import verify_backup

    path = folder / full
    if not path.exists():
        raise DamagedFile(path, f"{path} is missing")
    record = read_base(folder, base) if base else None
    if record is not None and record.sha256 == hash_file(path):
        return
    try:
        contents = verify_backup(path, "", storage_dir=storage_dir)
    except ConnServerError as error:
        if str(path) not in str(error):  # PostgreSQL's programs are missing, for example
            raise
        raise DamagedFile(path, str(error)) from None
    if base is not None and not contents.has_settings:
        raise DamagedFile(path, f"{path} is incomplete: it ends too early")


def verify_header(folder: Path, increment: Increment) -> Header:
    """Check that a file is the increment that its name says."""
    path = folder / increment.name
    header, _ = read_increment(path)
    if (header.chain, header.first, header.last) != (increment.chain, increment.first, increment.last):
        raise DamagedFile(path, f"{path} has the content of another increment")
    return header


def verify_increment(folder: Path, increment: Increment) -> None:
    """Read a whole increment."""
    verify_header(folder, increment)
    verify_checksum(folder / increment.name)
