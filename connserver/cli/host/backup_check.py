"""`cs-cluster backup check`: reads each object of a backup, and says what is in it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from connserver.cli.host.backup import open_backup
from connserver.cli.output import ChangingText, echo, print_json
from connserver.cluster.messages import Image
from connserver.protocol.ids import from_bigint

if TYPE_CHECKING:
    from connserver.storage.backup_file import Table

SHOWN_EVERY = 10_000
"""The progress is shown after so many rows."""


@dataclass(slots=True)
class _Found:
    """What has been read. `later`: the objects in `newer`, with the kind of the last image, "" if deleted."""

    kinds: Counter[str] = field(default_factory=Counter)
    later: dict[int, tuple[int, str]] = field(default_factory=dict)
    plugins: dict[str, str] = field(default_factory=dict)
    damaged: int = 0


def check(file: Path, *, cluster: str, as_json: bool) -> None:
    """Read all of the file. StorageError if it is damaged. `cluster`: see `BackupFile.open`."""
    found, text = _Found(), ChangingText()
    with TemporaryDirectory() as folder:
        backup = open_backup(file, Path(folder), cluster)
        for table in backup.tables():
            try:
                for number, (image, round_) in enumerate(_images(table)):
                    _add(found, image, round_)
                    if number % SHOWN_EVERY == 0:
                        text.show(f"reading {file.name}: {number:,} rows of {table.name}")
            except ValueError:
                raise backup.unreadable(table) from None
        text.clear()
    found.kinds.update(kind for _, kind in found.later.values() if kind)
    rooms, sessions = found.kinds["cs.room"], found.kinds["cs.session"]
    objects = {kind: count for kind, count in sorted(found.kinds.items()) if not kind.startswith("cs.")}
    if as_json:
        print_json(
            {
                "file": str(file),
                "cluster": backup.name,
                "partition_groups": backup.groups,
                "objects": objects,
                "rooms": rooms,
                "sessions": sessions,
                "plugins": found.plugins,
                "damaged": found.damaged,
            }
        )
        return
    plugins = ", ".join(f"{name} {version}" for name, version in found.plugins.items()) or "no plugins"
    kinds = "".join(f"\n  {kind}: {count:,}" for kind, count in objects.items())
    echo(f"{file} opens. It has the world of {backup.name} with {plugins}:")
    echo(f"  rooms: {rooms:,}\n  sessions: {sessions:,}{kinds}")
    if found.damaged:
        echo(f"  {found.damaged:,} objects were damaged before, and cannot be read")


def _images(table: Table) -> Iterator[tuple[Image, int]]:
    """The images in a table, each with its round, or 0 for those that all groups have in common."""
    if table.name not in ("objects", "newer"):
        return
    for row in table.values():
        data = row["data"]
        stored = None if data is None else bytes.fromhex(data.removeprefix("\\x"))
        image = Image(from_bigint(int(row["oid"] or 0)), row["kind"] or "", int(row["schema"] or 0), stored)
        yield image, int(row.get("round") or 0)


def _add(found: _Found, image: Image, round_: int) -> None:
    from partition.objects.stored_form import DamagedObject, read_fields
    from partition.versions.plugin_set import PLUGIN_SET_KIND, PluginSet

    if round_:  # this table comes before the other one
        if round_ > found.later.get(image.oid, (0, ""))[0]:
            found.later[image.oid] = round_, "" if image.data is None else image.kind
    elif image.oid not in found.later:
        found.kinds[image.kind] += 1
    if image.data is None:
        return
    try:
        fields = read_fields(image)
    except DamagedObject:
        found.damaged += 1
        return
    if image.kind == PLUGIN_SET_KIND:
        found.plugins |= {one.name: one.chosen.version for one in PluginSet.of(fields).plugins}
