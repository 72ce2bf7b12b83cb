"""Builds one backup file for a moment, so that everything which reads a backup can read any moment."""

from __future__ import annotations

import shutil
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO

from connserver.admin.backup.attachments import CHUNK_BYTES, copy_attachments
from connserver.admin.backup.catalog import Catalog, Moment
from connserver.admin.backup.integrity import verify_base, verify_header
from connserver.admin.backup.repository import Repository
from connserver.admin.backup.targets import format_time
from connserver.admin.operations import Progress
from connserver.admin.output_files import write_errors
from connserver.storage.increment_file import FAST, DamagedFile, merge_increments
from connserver.util.files import replacing
from connserver.util.quantities import counted


def assemble(
    repository: Repository, catalog: Catalog, time: float | None, file: Path, progress: Progress
) -> Moment:
    """Write the latest intact moment that is not after `time`, or the newest one, and return it.

    A damaged file is no reason to give up: a server that dies leaves its last upload incomplete.
    """
    wanted = catalog.moment_at(time)
    moment = wanted
    with write_errors(file), TemporaryDirectory(prefix=".download-", dir=file.parent) as scratch:
        while True:
            folder = repository.fetch(catalog.files_of(moment), Path(scratch), progress.show)
            try:
                unusable = _find_other_branch(folder, catalog, moment)
                if not unusable:
                    _write(folder, catalog, moment, file, progress)
                    break
            except DamagedFile as error:
                progress.say(f"Warning: {str(error).replace(str(folder), repository.location)}.")
                unusable = error.path.relative_to(folder).as_posix()
            catalog = catalog.without({unusable})
            moment = catalog.moment_at(time)
    progress.show("")
    if moment.time != wanted.time:
        progress.say(
            f"The latest intact moment is {format_time(moment.time)}, not {format_time(wanted.time)}."
        )
    return moment


def _find_other_branch(folder: Path, catalog: Catalog, moment: Moment) -> str:
    """Return the name of a file that is not part of the moment's past, or "".

    A server that was returned to a snapshot of its disk continues its chain without knowing that. The remote
    then also has the files of the future that was abandoned, and only their cuts tell them apart.
    """
    if moment.base is None or moment.end is None:
        return ""
    past = {moment.end.last}
    for increment in reversed(catalog.route(moment)):
        if increment.last not in past:
            return increment.name
        past |= verify_header(folder, increment).positions
    return "" if moment.base.last in past else moment.full


def _write(folder: Path, catalog: Catalog, moment: Moment, file: Path, progress: Progress) -> None:
    from connserver.storage.backup_file import CHANGES_MARKER, dump_size

    full = folder / moment.full
    progress.show(f"verifying {moment.full}")
    verify_base(folder, moment.full, moment.base)
    route = catalog.route(moment)
    with replacing(file) as stream, full.open("rb") as source:
        if not route:
            shutil.copyfileobj(source, stream, CHUNK_BYTES)
            return
        _copy_start(source, stream, dump_size(full))
        stream.write(CHANGES_MARKER)
        progress.show(f"merging {counted(len(route), 'increment')}")
        merge_increments(stream, [folder / increment.name for increment in route], file.parent, FAST)
        copy_attachments(full, stream, moment.time)


def _copy_start(source: IO[bytes], target: IO[bytes], size: int) -> None:
    for start in range(0, size, CHUNK_BYTES):
        target.write(source.read(min(CHUNK_BYTES, size - start)))
