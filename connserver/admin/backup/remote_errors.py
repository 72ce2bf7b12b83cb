"""Turns rclone's output into errors that name the cause and the remedy, without credentials. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import PurePath
from typing import Final

from connserver.admin.backup.names import parse_name
from connserver.errors import ClusterError
from connserver.telemetry.lines import scrub

DETAIL_CHARS: Final = 250
WRONG_PASSWORD: Final = "the crypt password is wrong; use the rclone.secret that wrote the backups"
_NOISE: Final = re.compile(
    r"^(<\d>)?([\d/]+ [\d:]+ )?((ERROR|NOTICE|CRITICAL) ?: )?|(RequestID|HostID): \S*, |https response error "
)
_QUERY: Final = re.compile(r'\?[^\s"]+')
"""Services put their credentials into the query of a URL, under many names."""
_FULL: Final = r"(?i)quota ?(exceeded|limit)|storage.?(cap|full)|insufficient.(storage|space)|no space left"
_WRONG_KEY: Final = "InvalidAccessKeyId|SignatureDoesNotMatch|Unauthorized|bad_auth|unable to authenticate"
_REFUSED: Final = "(?i)(access|permission).?denied|forbidden|ObjectLocked|immutable|retentionPolicy"
_UNDECRYPTABLE: Final = "decrypted block|encrypted|block header|unexpected EOF"


class RemoteFull(ClusterError):
    """An upload did not fit."""


class RemoteRefusal(ClusterError):
    """The key's permissions or the bucket's rules forbid a request."""


def is_undecryptable(output: str, failure: str) -> bool:
    """Whether rclone reports this failure, and only for files that a `crypt` remote cannot decrypt."""
    lines = [line for line in output.splitlines() if failure in line]
    return bool(lines) and all(re.search(_UNDECRYPTABLE, line) for line in lines)


def suggest_folders(files: Iterable[PurePath], remote: str = "") -> str:
    """Name the folders of those files that are scheduled backups, or return ""."""
    folders = {file.parent for file in files if parse_name(file.name)}
    places = sorted(f"{remote}{folder if folder.parts else ''}" for folder in folders)
    return f"name a folder that has some: {', '.join(places)}" if places else ""


def rclone_error(verb: str, output: str, *, is_upload: bool = False) -> ClusterError:
    """Describe a failure of rclone by the first line of its output."""
    # rclone also complains that it cannot save what it has learned about a server, but goes on.
    lines = (line for line in output.strip().splitlines() if "Failed to save config" not in line)
    first = _NOISE.sub("", next(lines, output.strip()))
    failure = f"`rclone {verb}` failed ({scrub(_QUERY.sub('', first))[:DETAIL_CHARS]})"
    make_room = "enlarge it, or lower keep and keep_days under [backup]"
    if is_upload and re.search(_FULL, first):
        return RemoteFull(f"the remote is full; {make_room}. {failure}")
    if is_upload and "SSH_FX_FAILURE" in first:  # OpenSSH has no code for a full disk
        return RemoteFull(f"the remote is probably full; {make_room}. {failure}")
    if "didn't find section in config file" in first:
        return ClusterError(f"rclone has no remote of that name; compare it with rclone.secret. {failure}")
    if re.search("knownhosts: key mismatch|no common algorithm for host key", first):
        return ClusterError(
            "the SFTP server has another host key, so it may be an impostor; if it was reinstalled, set "
            f"host_key in rclone.secret to its /etc/ssh/ssh_host_ed25519_key.pub. {failure}"
        )
    if re.search(_WRONG_KEY, first):
        return ClusterError(f"the remote's key is wrong or revoked; correct it in rclone.secret. {failure}")
    if re.search("NoSuchBucket|CreateBucket", first):
        return ClusterError(f"the bucket does not exist; check its name, or create it. {failure}")
    if re.search(_REFUSED, first):
        return RemoteRefusal(
            f"access is denied; check the bucket, the folder and the key's rights. {failure}"
        )
    return ClusterError(f"{failure}; check copy_to and rclone_config_file under [backup]")
