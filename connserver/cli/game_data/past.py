"""The options with which a command reads from the backups instead of the running game."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import click

from connserver.cli.host.backup_source import Selection, load_anywhere, private_folder, selected_file
from connserver.cli.host.moments import moment_options, refuse_empty
from connserver.cli.output import TerminalProgress
from connserver.cli.vocabulary import FunctionT
lazy from connserver.admin.past.answers import PastAdmin
lazy from connserver.admin.past.reading import read_backup


def past_options(function: FunctionT) -> FunctionT:
    """Add the options that make up a `Selection`."""
    source = click.option(
        "--from",
        "source",
        metavar="BACKUP",
        callback=refuse_empty,
        help="Read this backup file, directory or remote. Without it, --at and --before read this machine's "
        "backups.",
    )
    return moment_options(source(function))


@contextmanager
def past_admin(context: click.Context, selection: Selection, *, quiet: bool) -> Iterator[PastAdmin]:
    """Open the selected moment."""
    config = load_anywhere(context)
    with private_folder() as scratch, TerminalProgress(quiet=quiet) as progress:
        file = selected_file(selection, config, scratch, quiet=quiet)
        with read_backup(config, file, scratch, progress.show) as past:
            yield past
