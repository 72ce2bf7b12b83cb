"""Recognizes the files that are never served, even if they are in the directory that `files` names.

Files that the configuration names are recognized by device and inode, so neither a link nor another spelling
on a case-insensitive file system exposes them. Keys and backups can have any name, and are recognized by
their first bytes.

Invariant: configuration, secrets, backups, state and plugin source are never served.
"""

from __future__ import annotations

import os
import re
import zlib
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import astuple
from pathlib import Path
from typing import Final

from connserver.config import ClusterConfig
from connserver.config.secret_files import secret_files

CONFIGURATION: Final = "configuration"
SECRET: Final = "a secret"
HEAD_BYTES: Final = 16_384
"""How much of a file is searched. A private key can follow a chain of certificates."""

_CONFIGURATION_NAMES: Final = ("cluster.toml", "local.toml")
_SECRET_NAME: Final = re.compile(
    r"(cluster\.secret|rclone\.conf).*|.*\.secret\.txt"
    r"|.*\.(secret|player|token)([._ -](bak|backup|old|orig|save|tmp|copy|\d+)|~)*",
    re.DOTALL,
)
"""Includes the copies that people and editors make, but not an asset such as video.player.js."""
_ENVIRONMENT_NAME: Final = re.compile(r"\.env(\.(?![cm]?js$)[^.]*|~)?$")
_VARIABLE: Final = re.compile(rb"^(\xef\xbb\xbf)?(export )?\w+ ?=", re.MULTILINE)
_PRIVATE_KEY: Final = re.compile(rb"-----BEGIN [A-Z0-9 ]{0,20}PRIVATE KEY-----(\r?\n|\\n)[A-Za-z0-9+/]{40}")
_BACKUP_STARTS: Final = (b"PGDMP", b"--\n-- PostgreSQL database dump")
_GZIP_START: Final = b"\x1f\x8b"


class PrivateFiles:
    """The private files of a cluster on this machine. Each method returns what a path is, such as "a secret",
    or "" if it may be served."""

    def __init__(self, config: ClusterConfig) -> None:
        secrets = {*secret_files(config), config.auth.secret_file} - {config.gateway.tls_certificate_file}
        secrets |= {config.gateway.tls_key_file, *astuple(config.local.secrets)}  # one file can hold both
        self._files = {path: SECRET for path in secrets if path is not None}
        self._files |= dict.fromkeys((config.file, config.file.with_name("local.toml")), CONFIGURATION)
        state = config.local.state_dir
        self._state = (state, state / config.cluster.name)

    def classify_directory(self, directory: Path) -> str:
        """What a directory is, regardless of the directories above it."""
        if os.path.lexists(directory / "plugin.toml"):
            return "a plugin"
        return "the state directory" if _same_files(directory, self._state) else ""

    def classify_file(self, root: Path, path: Path) -> str:
        """What a regular file in `root` is. Both are real paths. OSError if the file cannot be read."""
        for directory in path.relative_to(root).parents:
            if kind := self.classify_directory(root / directory):
                return kind
        name = path.name.lower()
        if name.startswith(_CONFIGURATION_NAMES):  # also copies such as cluster.toml.bak
            return CONFIGURATION
        if _SECRET_NAME.fullmatch(name):
            return SECRET
        if same := _same_files(path, self._files):
            return self._files[same[0]]
        with path.open("rb") as file:
            head = file.read(HEAD_BYTES)
        # The name is not enough: the environment textures of Babylon.js also end in .env.
        if _ENVIRONMENT_NAME.search(name) and b"\0" not in head and _VARIABLE.search(head):
            return SECRET
        return _classify_content(head)


def _same_files(path: Path, candidates: Iterable[Path]) -> list[Path]:
    """The candidates that are the same file as `path`. Not cached, because secrets are replaced when they are
    rotated."""
    same = []
    for candidate in candidates:
        with suppress(OSError):
            if candidate.samefile(path):
                same.append(candidate)
    return same


def _classify_content(head: bytes) -> str:
    if head.startswith(_GZIP_START):
        with suppress(zlib.error):
            head = zlib.decompressobj(wbits=31).decompress(head, HEAD_BYTES)
    if head.startswith(_BACKUP_STARTS):
        return "a backup"
    return "a private key" if _PRIVATE_KEY.search(head) else ""
