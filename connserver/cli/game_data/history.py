"""Prints the change history, for `object history`, `user history` and `undo`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from connserver.cli.game_data.time_options import readable_time
from connserver.cli.output import Column, console, echo, print_json, record_table
from connserver.cluster.admin_api.objects import StoredObject
lazy from connserver.admin.history.records import ChangeList, ChangeRow

COLUMNS: Final[list[Column[ChangeRow]]] = [
    ("time", lambda change: readable_time(change.at)),
    ("by", lambda change: change.by or "server"),
    ("called", lambda change: change.called),
    ("object", lambda change: change.title),
    ("change", lambda change: change.what),
    ("action", lambda change: change.action),
]


def print_history(history: ChangeList | StoredObject, *, as_json: bool) -> None:
    """Print a list of changes, or the past state of an object."""
    if isinstance(history, StoredObject):
        print_json(history, pretty=not as_json)
    elif as_json:
        print_json(history)
    else:
        if history.changes:
            print_changes(history.changes)
        else:
            echo("The history has no such change.")
        if history.changes and history.more:
            echo("there are earlier changes; --limit shows more", err=True)
        elif history.complete_since:
            echo(f"the history begins at {readable_time(history.complete_since)}", err=True)


def print_changes(changes: Iterable[ChangeRow]) -> None:
    """Print changes as a table."""
    console().print(record_table(COLUMNS, changes))
