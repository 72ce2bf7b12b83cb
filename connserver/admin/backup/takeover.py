"""Records what a restore has replaced.

A restore cannot know whether it succeeds another server: the operator may yet call it a rehearsal, or turn a
rehearsal into the recovery. It therefore leaves *claims* in the state directory, which production's backup
job publishes.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from math import ceil

import msgspec

from connserver import system
from connserver.admin.backup.directory import BackupDirectory
from connserver.admin.backup.names import ID_CHARS, Ending, Succession, parse_name
from connserver.admin.copies import is_copy, is_declared_production, is_undecided, serves_other_domain
from connserver.config import ClusterConfig, Locations
from connserver.util.files import make_directory, replace_file


class _Claim(msgspec.Struct):
    """The content of a claim's file, which is named like its `Succession`."""

    domain: str
    was_undecided: bool


def record_former(config: ClusterConfig, cluster_id: str, former_id: str, time: float) -> None:
    """Record that this machine's own data has ended."""
    directory = BackupDirectory.of(config, cluster_id)
    with suppress(OSError):  # a broken disk for backups must not keep the game down
        if former_id and directory.path.is_dir():
            # A clock that was ahead has left files that would look as if the data had gone on.
            last = BackupDirectory.of(config, former_id).catalog().ending(former_id[:ID_CHARS], "former")
            directory.write_succession(
                ceil(time * 1000), Ending(last.cluster_id, "former", max(time, last.time))
            )


def store_claims(
    config: ClusterConfig, cluster_id: str, endings: Sequence[Ending], time: float, domain: str
) -> None:
    """Claim to succeed game data that has served `domain`."""
    series = BackupDirectory.of(config, cluster_id).series
    for ending in endings:
        # The mark follows its data even if that server's clock is ahead, and differs from the former data's.
        position = max(ceil(time * 1000) - 1, ceil(ending.time * 1000))
        file = Locations(config).cluster_dir / series.succession_name(position, ending)
        make_directory(file.parent, 0o700)
        replace_file(file, msgspec.json.encode(_Claim(domain, is_undecided(config))).decode())


def publish_claims(config: ClusterConfig) -> None:
    """In production, move the claims into the backup directory. Raises OSError."""
    folder = BackupDirectory.of(config, "").series.descent_folder
    for file in list(Locations(config).cluster_dir.glob(f"{folder}/*")):
        record = parse_name(f"{folder}/{file.name}")
        if isinstance(record, Succession) and _holds(config, system.read_file(file)):
            directory = BackupDirectory.of(config, record.cluster_id)
            directory.write_succession(round(record.time * 1000), record.ending)
            system.remove_file(file)


def _holds(config: ClusterConfig, content: bytes) -> bool:
    try:
        claim = msgspec.json.decode(content, type=_Claim)
    except msgspec.DecodeError:  # a damaged file must not stop the backups
        return False
    if is_copy(config) or serves_other_domain(config, claim.domain):
        return False
    return is_declared_production(config) or not claim.was_undecided
