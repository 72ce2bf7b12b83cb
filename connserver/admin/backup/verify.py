"""Verifies a backup by reading every object in it, and summarizes its contents."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

from connserver.admin.backup.attachments import Origin, open_attachments
from connserver.admin.backup.images import stored_images
from connserver.admin.backup.opening import open_backup
from connserver.admin.operations import ignore
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.messages import Image


class BackupContents(AdminRecord):
    """What a backup contains."""

    file: str
    cluster: str
    partition_groups: int
    objects: dict[str, int]
    """The number of objects of each of the game's kinds."""
    rooms: int
    sessions: int
    plugins: dict[str, str]
    """The version of each plugin."""
    damaged: int
    """The number of objects that were already unreadable when the backup was written."""
    has_settings: bool
    web_files: int
    history_rows: int
    origin: Origin | None = None


@dataclass(slots=True)
class _Tally:
    """Counts what has been read. `newer` has the round and kind ("" if deleted) of each object's latest image
    in the table of that name.
    """

    kinds: Counter[str] = field(default_factory=Counter)
    newer: dict[int, tuple[int, str]] = field(default_factory=dict)
    plugins: dict[str, str] = field(default_factory=dict)
    damaged: int = 0


def verify_backup(
    file: Path, cluster: str, show: Callable[[str], None] = ignore, storage_dir: Path | None = None
) -> BackupContents:
    """Read a whole backup, and raise an error if it is damaged. See `BackupFile.open` for `cluster`.

    `storage_dir` may hold PostgreSQL's programs, which saves their download.
    """
    from connserver.storage.backup_file import HISTORY_TABLES

    tally = _Tally()
    with TemporaryDirectory() as folder:
        backup = open_backup(file, storage_dir or Path(folder), cluster, show)
        for image, round_ in stored_images(backup, show):
            _add(tally, image, round_)
        show(f"reading {file.name}: the history")
        others = backup.tables(("partition_groups", *HISTORY_TABLES))
        rows = Counter(table.name for table in others for _ in table.rows)
    with open_attachments(file) as attachments:
        if attachments is not None:
            attachments.verify(show)
    tally.kinds.update(kind for _, kind in tally.newer.values() if kind)
    return BackupContents(
        file=str(file),
        cluster=backup.name,
        partition_groups=backup.groups,
        objects={kind: count for kind, count in sorted(tally.kinds.items()) if not kind.startswith("cs.")},
        rooms=tally.kinds["cs.room"],
        sessions=tally.kinds["cs.session"],
        plugins=tally.plugins,
        damaged=tally.damaged,
        has_settings=attachments is not None,
        web_files=len(attachments.web_files) if attachments else 0,
        history_rows=rows.get("history", 0),
        origin=attachments.origin if attachments else None,
    )


def _add(tally: _Tally, image: Image, round_: int) -> None:
    from partition.interface.objects import DamagedObject, plugin_code, read_fields

    if round_:  # the table `newer` is read before `objects`
        if round_ > tally.newer.get(image.oid, (0, ""))[0]:
            tally.newer[image.oid] = round_, "" if image.data is None else image.kind
    elif image.oid not in tally.newer:
        tally.kinds[image.kind] += 1
    if image.data is None:
        return
    try:
        fields = read_fields(image)
    except DamagedObject:
        tally.damaged += 1
        return
    tally.plugins |= {name: version for name, version, _ in plugin_code(image.kind, fields)}
