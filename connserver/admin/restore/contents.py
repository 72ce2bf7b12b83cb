"""Reads a staged backup, and checks that this machine can run it."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from connserver.admin.backup.attachments import open_attachments
from connserver.admin.backup.images import newest_images
from connserver.admin.backup.origin import read_origin
from connserver.cluster.feature_levels import FeatureLevel
from connserver.cluster.messages import Image
from connserver.cluster.plugin_changes import describe_version
from connserver.config import ClusterConfig, Locations
from connserver.config.serialization import to_text
from connserver.errors import ClusterError
from connserver.util.accounts import acting_as
from connserver.util.files import replacing
lazy from connserver.storage.backup_file import BackupFile

ROW_BYTES: Final = 100
"""What PostgreSQL adds to an object, with its index entry."""
CODE_SUFFIX: Final = ".code"
"""Of the file beside a staged backup that has its plugins' objects and a sample of the game's."""
SAMPLED_OBJECTS: Final = 100
"""Of each kind and schema. They show what edited plugins would lose, without a second scan."""


class Contents(NamedTuple):
    """`objects` excludes system objects. `firsts` has the first partition of each group."""

    objects: int
    table_bytes: int
    plugins: dict[str, str]
    firsts: tuple[int, ...]
    ledger: list[Image]
    code: tuple[str, ...] = ()
    """Describes each version of a plugin that any group runs."""
    has_earlier_code: bool = False
    has_history: bool = False


def read_contents(backup: BackupFile, show: Callable[[str], None]) -> Contents:
    """Read a staged backup, and store its code for `require_loadable_code`. StorageError if it is damaged."""
    from partition.interface.ledger import MERGED_KINDS
    from partition.interface.objects import (
        PLUGIN_KINDS,
        DamagedObject,
        has_earlier_code,
        plugin_code,
        read_fields,
    )

    objects = size = 0
    code = []
    ledger = []
    samples: defaultdict[tuple[str, int], list[Image]] = defaultdict(list)
    running: Counter[tuple[str, str, str]] = Counter()
    for image in newest_images(backup, show):
        if image.data is None:
            continue
        size += ROW_BYTES + len(image.data)
        if not image.kind.startswith("cs."):
            objects += 1
            if len(sample := samples[image.kind, image.schema]) < SAMPLED_OBJECTS:
                sample.append(image)
        if image.kind in MERGED_KINDS:
            ledger.append(image)
        if image.kind in PLUGIN_KINDS:
            code.append(image)
            with suppress(DamagedObject):
                running.update(plugin_code(image.kind, read_fields(image)))
    history = sum(ROW_BYTES + len(row) for table in backup.tables(["history"]) for row in table.rows)
    with replacing(backup.path.with_suffix(CODE_SUFFIX)) as stream:
        stream.write(msgspec.json.encode([*code, *chain.from_iterable(samples.values())]))
    rows = [row for table in backup.tables(["partition_groups"]) for row in table.values()]
    rows.sort(key=lambda row: int(row["group_id"] or 0))
    firsts = tuple(int(row["first_partition"] or 0) for row in rows)
    plugins = {name: version for name, version, _ in running}
    described = tuple(_describe_running(running, len(firsts)))
    return Contents(
        objects=objects,
        table_bytes=size + history,
        plugins=plugins,
        firsts=firsts,
        ledger=ledger,
        code=described,
        has_earlier_code=has_earlier_code(code),
        has_history=history > 0,
    )


def _describe_running(running: Counter[tuple[str, str, str]], groups: int) -> Iterator[str]:
    for (name, version, digest), count in sorted(running.items()):
        where = f" in {count} of {groups} groups" if count < groups else ""
        yield f"{name} {describe_version(version, digest)}{where}"


def warnings_about(backup: BackupFile, config: ClusterConfig) -> Iterator[str]:
    """Yield what the operator should know before this backup replaces the game's data."""
    if backup.name != config.cluster.name:
        yield f"the backup is of ANOTHER game, {backup.name!r}"
    with suppress(ClusterError):
        origin = read_origin(backup.path)
        if origin is None or origin.level < FeatureLevel.RESTORES:
            yield (
                "the ledger begins with `upgrade --finish` of release 0.8.0, so any payments, bans and "
                "erasures between the backup and that are NOT applied again"
            )
    try:
        with open_attachments(backup.path) as attachments:
            if attachments and config.gateway.files and not attachments.are_in(config.gateway.files):
                yield "the web files differ from the backup's, and stay; check that they suit the old code"
    except ClusterError:
        yield "the backup's time, settings and web files are damaged or cut off; its game data is intact"


def require_loadable_code(config: ClusterConfig, staged: Path, say: Callable[[str], None]) -> None:
    """Load a backup's plugins in a child process, and raise ClusterError if the game could not start."""
    from connserver.admin.plugins.rehearsal import Start, run_rehearsal

    with acting_as(Locations(config).owner):
        images = msgspec.json.decode(staged.with_suffix(CODE_SUFFIX).read_bytes(), type=list[Image])
        findings = run_rehearsal(Start(config=to_text(config), images=images))
    if findings.refusal:
        raise ClusterError(
            f"the backup's plugins cannot be loaded here, so nothing was changed: {findings.refusal}\n"
            "If they need edits, make those in the plugin's directory; `cs-cluster backup extract` writes "
            "the backup's code. If they need a library that the game has dropped, declare it again, and "
            "deploy or run `cs-cluster install`"
        )
    for folder in findings.loaded_folders:
        say(f"The backup's code cannot run here as it is, so the game starts with {folder}")
