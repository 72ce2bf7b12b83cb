"""Turns a command's source and moment into one backup file."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import click

from connserver import system
from connserver.cli.find import load, load_started
from connserver.cli.output import TerminalProgress, echo
from connserver.errors import ConfigError, ConnServerError
lazy from connserver.config import ClusterConfig


class Selection(NamedTuple):
    """A backup file, or a moment in a directory or remote. The source "" is this machine's backups."""

    source: str = ""
    at: str = ""
    before: str = ""
    cluster_id: str = ""


class _Notes(TerminalProgress):
    """Prints steps to standard error, even with --json: one may say that an earlier moment is used."""

    def say(self, line: str) -> None:
        self.clear()
        echo(line, err=True)


def load_anywhere(context: click.Context) -> ClusterConfig:
    """Load the configuration, also on a computer that lacks the secrets or nodes of the game's servers."""
    from connserver.config.load import load_for_other_host

    try:
        return load(context)
    except ConfigError:
        return load_for_other_host(Path(context.find_root().obj["cluster"]))


def config_for(context: click.Context, source: str) -> ClusterConfig | None:
    """Return the configuration, which only the source "" cannot do without."""
    if not source:
        return load_started(context)
    options = dict(context.find_root().obj)
    try:
        return load_anywhere(context)
    except ConnServerError:
        return None
    finally:
        # `load` may select this machine's service, into whose directory nothing must be extracted.
        context.find_root().obj.update(options)


@contextmanager
def private_folder() -> Iterator[Path]:
    """Yield a temporary directory that only this account can read."""
    with system.termination_as_interrupt(), TemporaryDirectory(prefix="cs-backup-") as name:
        yield Path(name)


def selected_file(selection: Selection, config: ClusterConfig | None, scratch: Path, *, quiet: bool) -> Path:
    """Return the selected file, or assemble the selected moment in `scratch` and say which one it is."""
    from connserver.admin.restore import source

    selected = source.Selection(*selection)
    if single := selected.single_file():
        return single
    file = scratch / "moment.backup"
    with _Notes(quiet=quiet) as progress:
        fetched = source.fetch(selected, config, file, progress, ledger="never")
        progress.say(source.describe_moment(fetched))
    return file
