"""Turns what the operator has selected, such as a remote and a time, into one backup file."""

from __future__ import annotations

import os
import shlex
import shutil
import time
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from connserver.admin.backup.ambiguity import AmbiguousMark
from connserver.admin.backup.assemble import assemble
from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.later_ledger import attach_ledger, attached_ledger, newest_ledger
from connserver.admin.backup.names import ID_CHARS, RESTORE
from connserver.admin.backup.origin import read_origin
from connserver.admin.backup.repository import Repository, is_repository, list_directory, open_repository
from connserver.admin.backup.shortfall import describe_shortfall
from connserver.admin.backup.targets import format_time, target_time
from connserver.admin.copies import is_copy
from connserver.admin.operations import Progress
from connserver.admin.output_files import write_errors
from connserver.admin.restore.fetched import Fetched, LaterUpdate
from connserver.cluster.messages import Image
from connserver.config import ClusterConfig, Locations
from connserver.errors import ClusterError, ConnServerError
from connserver.util.accounts import acting_as
from connserver.util.files import replacing

if TYPE_CHECKING:
    from connserver.storage.backup_file import BackupFile

OWN_BACKUPS: Final = ""
"""The source that `open_repository` takes for this machine's backup directory."""

CLOSE_ENOUGH_S: Final = 60
"""A moment that is at most this much earlier than the requested one needs no search for a better one."""


class Selection(Struct, frozen=True):
    """The values of --from, --at, --before and --cluster-id, each "" if omitted.

    Without a `source`, the cluster's own backups are meant; see `fetch_own`.
    """

    source: str = ""
    at: str = ""
    before: str = ""
    cluster_id: str = ""
    can_ask: bool = False
    """Whether the operator can answer a question about `before`; see `find_mark`."""

    def __str__(self) -> str:
        words = [self.source]
        for flag, value in (("--at", self.at), ("--before", self.before), ("--cluster-id", self.cluster_id)):
            if value:
                words += [flag, value]
        return shlex.join(words)

    @property
    def is_local(self) -> bool:
        """Whether --from names a file or directory on this computer. False if it was omitted."""
        return os.path.lexists(self.source)

    def single_file(self) -> Path | None:
        """Return the source if it is a backup file. Raises ClusterError if a moment in it is selected."""
        if not self.source or is_repository(self.source):
            return None
        if self.at or self.before or self.cluster_id:
            raise ClusterError(
                f"{self.source} is not a directory or remote with scheduled backups, which --at, --before "
                "and --cluster-id need; a backup file has only one moment"
            )
        return Path(self.source)


def describe_moment(fetched: Fetched) -> str:
    """Name the moment, in this computer's time zone."""
    when = "an unknown time" if fetched.time is None else format_time(fetched.time)
    return f"The game data is that of {when}, from {fetched.location}."


def fetch(selection: Selection, config: ClusterConfig | None, file: Path, progress: Progress) -> Fetched:
    """Write the backup that is selected in `selection.source` to `file`."""
    if (single := selection.single_file()) is None:
        repository = open_repository(selection.source, config)
        progress.show(f"listing {repository.location}")
        catalog = repository.catalog(config.cluster.name if config else "")
        catalog = catalog.of_game(selection.cluster_id)
        fetched = _assemble(repository, catalog, selection, file, progress)
        _attach_newest_ledger(repository, catalog, fetched, config, file, progress)
        return fetched
    progress.show(f"copying {single.name}")
    return copy_backup(single, describe_file(single), file)


def copy_backup(backup: Path, fetched: Fetched, file: Path) -> Fetched:
    """Like `fetch`, for a backup that is already one file."""
    with write_errors(file), backup.open("rb") as source, replacing(file) as target:
        shutil.copyfileobj(source, target)
    return fetched


def describe_file(file: Path) -> Fetched:
    """Raises StorageError if the file is not a backup."""
    from connserver.storage.backup_file import require_signature

    require_signature(file)
    with suppress(ClusterError, ValueError):  # the game data can be restored despite damaged attachments
        if origin := read_origin(file):
            return Fetched(str(file), datetime.fromisoformat(origin.time).timestamp())
    return Fetched(str(file), None)


def fetch_own(
    selection: Selection,
    config: ClusterConfig,
    present_id: str,
    file: Path,
    progress: Progress,
    *,
    needs_ledger: bool,
) -> Fetched:
    """Like `fetch`, from this machine's backups or from `copy_to`, whichever is closer to the moment.

    `needs_ledger` is false if the present data can supply the later ledger.
    """
    sources = [OWN_BACKUPS]
    if config.backup.copy_to and not is_copy(config):
        sources.append(config.backup.copy_to)
    candidates: list[tuple[float, Repository, Catalog]] = []
    problems: list[str] = []
    with acting_as(Locations(config).owner):  # that account can edit the backups and rclone's configuration
        for source in sources:
            try:
                repository = open_repository(source, config)
                progress.show(f"listing {repository.location}")
                catalog = repository.catalog(config.cluster.name)
                catalog = catalog.of_game(selection.cluster_id or present_id[:ID_CHARS])
                target = _target(catalog, selection)
                gap_s = (target or time.time()) - catalog.moment_at(target).time
            except AmbiguousMark:
                raise  # the next source may only lack the latest mark
            except ConnServerError as error:
                problem = str(error)
                if problem not in problems:
                    needs_prefix = source != OWN_BACKUPS and source not in problem
                    problems.append(f"{source}: {problem}" if needs_prefix else problem)
                continue
            candidates.append((gap_s, repository, catalog))
            if gap_s <= CLOSE_ENOUGH_S:
                break
        if not candidates:
            raise ClusterError(". ".join(problems))
        _, repository, catalog = min(candidates, key=lambda candidate: candidate[0])
        fetched = _assemble(repository, catalog, selection, file, progress)
        if needs_ledger:
            _attach_newest_ledger(repository, catalog, fetched, config, file, progress)
        return fetched


def _attach_newest_ledger(
    repository: Repository,
    catalog: Catalog,
    fetched: Fetched,
    config: ClusterConfig | None,
    file: Path,
    progress: Progress,
) -> None:
    if fetched.requested_time is None or fetched.time == catalog.moment_at(None).time:
        return
    images = newest_ledger(repository, catalog, config, file.parent, progress)
    progress.show("")
    with write_errors(file):
        attach_ledger(file, images)


def later_ledger(
    config: ClusterConfig, backup: BackupFile, present: list[Image] | None, progress: Progress
) -> list[Image]:
    """Return the entries to merge with a backup's. `present` is None if there is no readable game data."""
    if present is None:
        return attached_ledger(backup.path) or _ledger_of_own_backups(config, backup.path, progress)
    if backup.name != config.cluster.name:  # the present data is that of another game
        return attached_ledger(backup.path)
    return [*attached_ledger(backup.path), *present]


def _ledger_of_own_backups(config: ClusterConfig, file: Path, progress: Progress) -> list[Image]:
    """Return the ledgers of this machine's backups that are later than a file. They outlast a `reset`."""
    since = describe_file(file).time
    if since is None or (origin := read_origin(file)) is None or origin.cluster != config.cluster.name:
        return []
    images = []
    locations = Locations(config)
    repository = open_repository(OWN_BACKUPS, config)
    try:
        with acting_as(locations.owner):
            catalog = Catalog.of(list_directory(locations.backup_dir), config.cluster.name)
            replaced = {mark.cluster_id for mark in catalog.marks if mark.label == RESTORE}
            for cluster_id in catalog.cluster_ids:
                game = catalog.of_game(cluster_id)
                if cluster_id not in replaced and game.moment_at(None).time > since:
                    images += newest_ledger(repository, game, config, locations.backup_dir, progress)
    except (ConnServerError, OSError) as error:  # a broken disk is a reason to restore from a file
        progress.say(
            f"Warning: the payments and bans in {repository.location} are not applied again: {error}."
        )
    progress.show("")
    return images


def _target(catalog: Catalog, selection: Selection) -> float | None:
    """Return the Unix time that is selected, or None for the newest moment."""
    if selection.cluster_id and selection.cluster_id[:ID_CHARS] not in catalog.cluster_ids:
        raise ClusterError(
            f"{catalog.location} has no game data with the ID {selection.cluster_id}; see `cs-cluster backup "
            "list`"
        )
    return target_time(catalog.marks, selection.at, selection.before, time.time(), can_ask=selection.can_ask)


def _assemble(
    repository: Repository, catalog: Catalog, selection: Selection, file: Path, progress: Progress
) -> Fetched:
    target = _target(catalog, selection)
    try:
        _target(catalog, replace(selection, can_ask=True))
    except AmbiguousMark as error:
        progress.say(f"Warning: {error.ambiguity.reason}; `cs-cluster backup list` shows the earlier ones.")
    with write_errors(file):
        moment = assemble(repository, catalog, target, file, progress)
    progress.show("")
    if shortfall := describe_shortfall(catalog, target):
        progress.say(f"Warning: {shortfall}.")
    later = tuple(
        LaterUpdate(mark.time, mark.label, mark.code) for mark in catalog.marks if mark.time >= moment.time
    )
    return Fetched(repository.location, moment.time, catalog.moment_at(None).cluster_id, target, later)
