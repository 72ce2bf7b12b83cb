"""Verifies all backups in a directory or at a remote: each file, any gaps, and the newest data."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from msgspec.structs import replace

from connserver.admin.backup.assemble import assemble
from connserver.admin.backup.branches import Branch
from connserver.admin.backup.catalog import Catalog, coverage
from connserver.admin.backup.integrity import verify_base, verify_increment
from connserver.admin.backup.listing import survey
from connserver.admin.backup.names import Base, Entry, Full, Increment
from connserver.admin.backup.repository import Repository
from connserver.admin.backup.targets import format_time
from connserver.admin.backup.verify import BackupContents, verify_backup
from connserver.admin.operations import Progress
from connserver.cluster.admin_api.base import AdminRecord
from connserver.storage.increment_file import DamagedFile

BATCH_FILES: Final = 500
"""Increments are downloaded in batches, so that the check needs less space than the remote has."""


class RepositoryCheck(AdminRecord):
    """The result of a check. `newest` describes the newest moment that can be restored, if there is one."""

    location: str
    files: int
    size_bytes: int
    problems: list[str]
    newest: BackupContents | None
    branches: tuple[Branch, ...] = ()


def verify_repository(
    repository: Repository, catalog: Catalog, progress: Progress, cluster_id: str = ""
) -> RepositoryCheck:
    """Read every file of a catalog or of one line, and then every object of the newest intact moment."""
    line, branches = survey(catalog, cluster_id)
    if cluster_id:
        catalog = line
    damaged: dict[str, str] = {}
    files = 0
    size = 0
    repository.check_password(catalog)
    for batch in _batches(catalog):
        with TemporaryDirectory() as scratch:
            folder = repository.fetch([entry.name for entry in batch], Path(scratch), progress.show)
            for entry in batch:
                files += 1
                progress.show(f"verifying file {files:,} of {len(catalog.fulls) + len(catalog.increments):,}")
                try:
                    size += _verify(folder, entry)
                except DamagedFile as error:
                    damaged[entry.name] = str(error).replace(str(folder), repository.location)
    intact = line.without(damaged)
    problems = list(missing_files(catalog, line))
    if damaged:  # a running game removes expired files meanwhile
        remaining = repository.catalog(catalog.entries[0].cluster).names
        problems += [problem for name, problem in damaged.items() if name in remaining]
    newest = None
    if intact.moments:
        newest = _read_newest(repository, intact, progress)
    elif repository.is_remote and not catalog.fulls:
        problems.append(repository.explain_absence(catalog))
    else:
        problems.append(f"{repository.location} has no complete backup")
    progress.show("")
    return RepositoryCheck(repository.location, files, size, problems, newest, branches)


def _batches(catalog: Catalog) -> Iterator[list[Full] | list[Increment]]:
    for full in catalog.fulls:
        yield [full]
    for start in range(0, len(catalog.increments), BATCH_FILES):
        yield catalog.increments[start : start + BATCH_FILES]


def _verify(folder: Path, entry: Entry) -> int:
    """Return the size of an intact file."""
    if isinstance(entry, Increment):
        verify_increment(folder, entry)
    else:
        verify_base(folder, entry.name, None)
    return (folder / entry.name).stat().st_size


def missing_files(catalog: Catalog, line: Catalog | None = None) -> Iterator[str]:
    """Describe the files that others refer to, but that are not there."""
    for base in catalog.bases:
        if base.full not in catalog.names:
            yield f"the full backup {base.full} is missing, or is still being uploaded"
    for chain, increments in catalog.chains.items():
        bases = [base for base in catalog.bases if base.chain == chain]
        # After an absence, a machine starts over with an empty increment and a new base.
        starts = {each.first for each in increments if each.first == each.last}
        starts.update(each.first for each in increments if each.is_merged and _begins_a_base(each, bases))
        for increment, covered_from in coverage(increments):
            has_earlier_base = any(base.first < increment.first for base in bases)
            follows_gap = covered_from == increment.first and covered_from not in starts
            if follows_gap and has_earlier_base:
                starts.add(covered_from)
                yield f"a step is missing: the one that ends at {format_time(covered_from / 1000)}"
    line = line or catalog
    if (
        line.increments
        and line.moments
        and line.age_key(line.moments[-1]) < line.age_key(line.increments[-1])
    ):
        yield f"the changes after {format_time(line.moments[-1].time)} cannot be restored"


def _begins_a_base(increment: Increment, bases: list[Base]) -> bool:
    return any(increment.first <= base.first < increment.last for base in bases)


def _read_newest(repository: Repository, catalog: Catalog, progress: Progress) -> BackupContents:
    with TemporaryDirectory() as scratch:
        file = Path(scratch, "newest.backup")
        assemble(repository, catalog, None, file, progress)
        return replace(verify_backup(file, "", progress.show), file=repository.location)
