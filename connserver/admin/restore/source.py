"""Turns what the operator has selected, such as a remote and a time, into one backup file."""

from __future__ import annotations

import os
import shlex
import shutil
import time
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from connserver.admin.backup.assemble import assemble
from connserver.admin.backup.branches import describe_branches, find_branches
from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.descent import Descent
from connserver.admin.backup.later_ledger import attach_ledger, attached_ledger, newest_ledger
from connserver.admin.backup.listing import select_line
from connserver.admin.backup.names import ID_CHARS, RESTORE, Ending, Mark
from connserver.admin.backup.origin import read_origin
from connserver.admin.backup.repository import is_repository, list_directory, open_repository
from connserver.admin.backup.shortfall import describe_shortfall
from connserver.admin.backup.sources import OWN_BACKUPS, Sources, own_sources
from connserver.admin.backup.targets import Code, find_mark, format_time, target_time
from connserver.admin.client import Admin
from connserver.admin.copies import is_copy, serves_other_domain
from connserver.admin.host.checks.stored_state import stored_cluster_id
from connserver.admin.host.database import is_running
from connserver.admin.operations import Progress
from connserver.admin.output_files import write_errors
from connserver.admin.restore.fetched import Fetched, LaterUpdate
from connserver.cluster.messages import Image
from connserver.cluster.plugin_changes import DIGEST_CHARS
from connserver.config import ClusterConfig, Locations
from connserver.errors import ClusterError, ConnServerError
from connserver.util.accounts import acting_as
from connserver.util.files import replacing
lazy from connserver.storage.backup_file import BackupFile

CLOSE_ENOUGH_S: Final = 60
"""A moment that is at most this much earlier than the requested one needs no explanation."""

type Ledger = Literal["always", "unless present", "never"]
"""When an earlier moment gets the ledger of the newest one, which only a restore needs. That reads a second
backup, and may download it.
"""


class Selection(Struct, frozen=True):
    """The values of --from, --at, --before and --cluster-id, each "" if omitted.

    Without a `source`, the cluster's own backups are meant; see `fetch_own`.
    """

    source: str = ""
    at: str = ""
    before: str = ""
    cluster_id: str = ""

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
    """Name the moment and any other branches, in this computer's time zone."""
    when = "an unknown time" if fetched.time is None else format_time(fetched.time)
    moment = f"The game data is that of {when}, from {fetched.location}."
    return "\n".join([moment, *describe_branches(fetched.branches)])


def fetch(
    selection: Selection,
    config: ClusterConfig | None,
    file: Path,
    progress: Progress,
    ledger: Ledger = "always",
) -> Fetched:
    """Write the backup that is selected in `selection.source` to `file`."""
    if (single := selection.single_file()) is None:
        sources = Sources([selection.source], config, progress.show)
        if sources.problems:
            raise ClusterError(sources.problems[0])
        fetched = _assemble(sources, selection, config, file, progress, ledger)
        with suppress(ClusterError):  # the game data can be restored despite damaged attachments
            if origin := read_origin(file):
                fetched = replace(fetched, domain=origin.domain)
        if config and not is_copy(config) and serves_other_domain(config, fetched.domain):
            progress.say(
                f"Note: these backups are of {fetched.domain!r}. A server with another domain succeeds that "
                'one only if its local.toml has runs_as = "production".'
            )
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
    with acting_as(Locations(config).owner):  # that account can edit the backups and rclone's configuration
        sources = Sources(own_sources(config), config, progress.show)
        for problem in sources.problems:
            progress.say(f"Warning: {problem}.")
        ledger: Ledger = "always" if needs_ledger else "unless present"
        return _assemble(sources, selection, config, file, progress, ledger, present_id[:ID_CHARS])


def later_ledger(
    config: ClusterConfig, backup: BackupFile, present: list[Image] | None, progress: Progress
) -> list[Image]:
    """Return the entries to merge with a backup's. `present` is None if there is no readable game data."""
    from partition.interface.ledger import CLOSURE_KINDS

    if present is None:
        return attached_ledger(backup.path) or _ledger_of_own_backups(config, backup.path, progress)
    if backup.name != config.cluster.name:  # the present data is that of another game
        present = [image for image in present if image.kind in CLOSURE_KINDS]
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
            descent = Descent.of(catalog.entries).leading_to(catalog.cluster_ids)
            for cluster_id in catalog.cluster_ids:
                game = catalog.of_game(cluster_id)
                if not descent.replacement(cluster_id) and game.moment_at(None).time > since:
                    images += newest_ledger(repository, game, config, locations.backup_dir, progress)
    except (ConnServerError, OSError) as error:  # a broken disk is a reason to restore from a file
        progress.say(
            f"Warning: the payments and bans in {repository.location} are not applied again: {error}."
        )
    progress.show("")
    return images


def select_moment(
    catalog: Catalog, selection: Selection, present_id: str = "", config: ClusterConfig | None = None
) -> tuple[Catalog, Catalog, float | None]:
    """Return the selected line, the part of it to search, and the time, which is None for the newest."""
    line = select_line(catalog, selection.cluster_id, present_id)
    if selection.at or not selection.before:
        return line, line, target_time(selection.at, selection.before, time.time())
    marks = _marks(catalog, line, selection, present_id)
    mark = find_mark(marks, selection.before, time.time(), _running_code(config, line))
    if mark.name not in line.names:
        line = catalog.of_game(mark.cluster_id)
    # A successor whose clock is behind has moments that seem to precede the mark.
    later = {each.name for each in line.entries if line.ranks[each.cluster_id] > line.ranks[mark.cluster_id]}
    return line, line.without(later), mark.time


def _running_code(config: ClusterConfig | None, line: Catalog) -> Code | None:
    """Return None unless the newest game data of a line is being served on this machine."""
    from connserver.admin.plugins.change import running_plugins

    if config is None or not is_running(config) or stored_cluster_id(config)[:ID_CHARS] != line.head:
        return None
    with suppress(ClusterError), Admin(config, Locations(config)) as admin:
        return {(row.name, row.digest[:DIGEST_CHARS]) for row in running_plugins(admin, [*admin.groups])}
    return None


def _marks(catalog: Catalog, line: Catalog, selection: Selection, present_id: str) -> list[Mark]:
    """Return a line's marks, and those of the data that its restores saved, which may be of another line."""
    descent = Descent.of(catalog.entries)
    marks: list[Mark] = []
    for cluster_id in line.order:
        if saved := descent.find(cluster_id, "former"):
            at_restore = (mark for mark in catalog.marks if mark.time == saved.time and mark not in marks)
            marks += [mark for mark in at_restore if mark.cluster_id == saved.ending.cluster_id]
        marks += [mark for mark in line.marks if mark.cluster_id == cluster_id]
    if selection.before == RESTORE:  # such a mark on the present data is another server's
        return [mark for mark in marks if mark.cluster_id != present_id]
    return marks


def find_endings(catalog: Catalog, line: Catalog, selection: Selection) -> tuple[Ending, ...]:
    """Return what a restore from a line replaces. Only an explicit choice rejects the other branches."""
    rivals = sorted(catalog.rivals(line.head)) if selection.cluster_id else []
    return catalog.ending(line.head, "source"), *(catalog.ending(each, "rival") for each in rivals)


def _assemble(
    sources: Sources,
    selection: Selection,
    config: ClusterConfig | None,
    file: Path,
    progress: Progress,
    ledger: Ledger,
    present_id: str = "",
) -> Fetched:
    catalog = sources.catalog
    line, searched, target = select_moment(catalog, selection, present_id, config)
    repository, files = sources.closest(searched, target)
    with write_errors(file):
        moment = assemble(repository, files, target, file, progress)
    if shortfall := describe_shortfall(files, target):
        progress.say(f"Warning: {shortfall}.")
    is_earlier = target is not None and line.age_key(moment) != line.age_key(line.moment_at(None))
    needs_ledger = ledger == "always" or (ledger == "unless present" and line.head != present_id)
    if is_earlier and needs_ledger:
        images = newest_ledger(*sources.closest(line, None), config, file.parent, progress)
        with write_errors(file):
            attach_ledger(file, images)
    progress.show("")
    marks = (mark for mark in line.marks if line.age_key(mark) >= line.age_key(moment))
    later = tuple(LaterUpdate(mark.time, mark.label, mark.code) for mark in marks)
    endings = find_endings(catalog, line, selection)
    return Fetched(
        repository.location, moment.time, line.head, target, later, find_branches(catalog, line), endings
    )
