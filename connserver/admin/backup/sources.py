"""Lists the places that a command reads backups from, and presents them as one."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.repository import Repository, open_repository
from connserver.admin.copies import is_copy
from connserver.config import ClusterConfig
from connserver.errors import ClusterError, ConnServerError

OWN_BACKUPS: Final = ""
"""The source that `open_repository` takes for this machine's backup directory."""
OPTIONAL_LISTING_S: Final = 30
"""A remote that is down must not hold up a restore from this machine's backups for longer."""


class Sources:
    """`catalog` has the files of all `listings`. `problems` describes the places that are of no use."""

    def __init__(self, sources: list[str], config: ClusterConfig | None, show: Callable[[str], None]) -> None:
        self.listings: dict[Repository, Catalog] = {}
        self.problems: list[str] = []
        for source in sources:
            has_backups = any(listing.fulls for listing in self.listings.values())
            timeout_s = OPTIONAL_LISTING_S if has_backups else None
            try:
                repository = open_repository(source, config, show)
                show(f"listing {repository.location}")
                listing = repository.catalog(config.cluster.name if config else "", timeout_s)
                repository.check_password(listing)
                self.listings[repository] = listing
                if source and not (listing.fulls or has_backups):
                    self.problems.append(repository.explain_absence(listing))
            except ConnServerError as error:
                if len(sources) == 1:
                    raise
                self.problems.append(f"the backups of {source or 'this machine'} are left out: {error}")
        if not self.listings:
            raise ClusterError(". ".join(self.problems))
        entries = {entry for listing in self.listings.values() for entry in listing.entries}
        self.catalog = Catalog(entries, " with ".join(each.location for each in self.listings))

    def closest(self, line: Catalog, time: float | None) -> tuple[Repository, Catalog]:
        """Return the first place that comes closest to a moment of a line, and its files of that line."""
        candidates = []
        for repository, listing in self.listings.items():
            part = line.without(line.names - listing.names)
            if part.moments and (time is None or part.find_moment(time)):
                candidates.append((repository, part))
        if not candidates:  # reading the moment then raises the error that says what is missing
            return next(iter(self.listings)), line
        return max(candidates, key=lambda candidate: line.age_key(candidate[1].moment_at(time)))


def own_sources(config: ClusterConfig) -> list[str]:
    """Return this machine's backups and, in production, `copy_to`."""
    if config.backup.copy_to and not is_copy(config):
        return [OWN_BACKUPS, config.backup.copy_to]
    return [OWN_BACKUPS]
