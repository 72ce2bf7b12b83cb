"""Reads the ledger of a game's newest backup, for a restore to an earlier moment without the present data.

It travels as one more attachment of the assembled backup, which may be loaded on another machine.
"""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile

import msgspec

from connserver.admin.backup.assemble import assemble
from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.images import newest_images
from connserver.admin.backup.repository import Repository
from connserver.admin.operations import Progress
from connserver.cluster.messages import Image
from connserver.config import ClusterConfig, Locations

ATTACHMENT: Final = "later-ledger.json"


def newest_ledger(
    repository: Repository, catalog: Catalog, config: ClusterConfig | None, scratch: Path, progress: Progress
) -> list[Image]:
    """Assemble the newest moment below the directory `scratch`, and return its ledger."""
    from connserver.admin.backup.opening import open_backup
    from partition.interface.ledger import MERGED_KINDS

    with TemporaryDirectory(prefix=".newest-", dir=scratch) as folder:
        file = Path(folder, "newest.backup")
        assemble(repository, catalog, None, file, progress)
        programs = Path(folder)
        # The settings that `deploy` reads for another host have no state directory.
        if config is not None and config.local.state_dir.is_dir():
            programs = Locations(config).storage_dir
        backup = open_backup(file, programs, "", progress.show)
        return list(newest_images(backup, progress.show, MERGED_KINDS))


def attach_ledger(file: Path, images: list[Image]) -> None:
    """Add a later ledger to an assembled backup."""
    with ZipFile(file, "a", ZIP_DEFLATED, compresslevel=1) as archive:
        archive.writestr(ATTACHMENT, msgspec.json.encode(images))


def attached_ledger(file: Path) -> list[Image]:
    """Return what `attach_ledger` has added to a backup, if anything."""
    try:
        archive = ZipFile(file)
    except BadZipFile:  # a backup can lack attachments
        return []
    with archive:
        if ATTACHMENT not in archive.namelist():
            return []
        return msgspec.json.decode(archive.read(ATTACHMENT), type=list[Image])
