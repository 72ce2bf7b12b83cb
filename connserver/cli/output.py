"""Command output: tables for people, JSON for programs.

Colours are written only through rich, which omits them in files and pipes, and if NO_COLOR is set.

Invariant: everything that commands print passes through `escaped`, because user-supplied strings can contain
characters that move the cursor, change colours or reverse the text direction.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, TypeAlias, TypeVar
lazy import webbrowser

import click
lazy from rich.console import Console, RenderableType
lazy from rich.live import Live
lazy from rich.table import Table
lazy from rich.text import Text

from connserver import system
from connserver.system import has_desktop
lazy from connserver.cluster.admin_api.base import json_default

PLAIN_WIDTH: Final = 160
"""Width of tables in a file or pipe."""

GOOD: Final = frozenset({"ready", "alive", "ok", "standby"})
BAD: Final = frozenset({"failed", "dead", "down", "unavailable", "critical", "refused"})

_CONTROLS: Final = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
"""Matches control characters, line separators, bidirectional overrides and lone surrogates. Joiners are
allowed, because many scripts and emoji need them.
"""

RecordT = TypeVar("RecordT")
Column: TypeAlias = tuple[str, Callable[[RecordT], object]]
"""The title of a table column, and a function that returns its cell for a record."""

json_option = click.option(
    "--json", "as_json", is_flag=True, is_eager=True, help="Print machine-readable JSON."
)


def escaped(text: str) -> str:
    """Replace control characters, except tabs and newlines, with JSON-style Unicode escapes."""
    return _CONTROLS.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def on_one_line(value: object) -> str:
    """Format a value for a table cell or part of a line, escaping tabs and newlines too."""
    return escaped(str(value)).replace("\n", "\\n").replace("\t", "\\t")


def echo(text: str = "", *, nl: bool = True, err: bool = False) -> None:
    """Print a string, escaped. `nl` and `err` are those of `click.echo`."""
    click.echo(escaped(text), nl=nl, err=err)


def open_page(address: str) -> None:
    """Print the address of a web page, and open it in the browser if there is a graphical desktop."""
    echo(address)
    if has_desktop():
        webbrowser.open(address)


def words(text: str = "", style: str = "") -> Text:
    """Return a string as escaped rich `Text`."""
    return Text(escaped(text), style=style)


def print_json(document: Any, *, pretty: bool = True) -> None:
    """Print a record or other value as one JSON document. Bytes are written as base64, as for clients."""
    echo(json.dumps(document, indent=2 if pretty else None, ensure_ascii=False, default=json_default))


def at_terminal() -> bool:
    """Whether standard output is open and a terminal."""
    return system.is_terminal(sys.stdout)


def console() -> Console:
    """The console that tables are printed to."""
    return Console(width=None if at_terminal() else PLAIN_WIDTH, highlight=False, soft_wrap=False)


class ChangingText:
    """A status line that is updated in place. It prints nothing to files and pipes."""

    def __init__(self) -> None:
        self._live: Live | None = None
        self._shown = ""

    def show(self, text: str) -> None:
        """Replace the text. An empty string removes it."""
        if not text:
            self.clear()
        if text == self._shown or not at_terminal():
            return
        self._shown = text
        if self._live is None:
            self._live = Live(console=console(), auto_refresh=False, transient=True)
            self._live.start()
        self._live.update(words(text), refresh=True)

    def clear(self) -> None:
        """Remove the text from the terminal."""
        self._shown = ""
        if self._live is not None:
            self._live.update("", refresh=True)
            self._live.stop()
            self._live = None


class TerminalProgress(ChangingText):
    """The `Progress` of a command, as a context manager. With `quiet`, as for `--json`, it prints nothing."""

    def __init__(self, *, quiet: bool = False) -> None:
        super().__init__()
        self._quiet = quiet

    def __enter__(self) -> TerminalProgress:
        return self

    def __exit__(self, *exception: object) -> None:
        self.clear()

    def say(self, line: str) -> None:
        """Print a step."""
        if not self._quiet:
            self.clear()
            echo(line)

    def show(self, text: str) -> None:
        """Replace the text below the steps."""
        if not self._quiet:
            super().show(text)


def styled(state: str) -> RenderableType:
    """A state as text in green, yellow or red."""
    style = "yellow"
    if state in GOOD:
        style = "green"
    elif state in BAD:
        style = "bold red"
    return words(on_one_line(state), style)


def table(columns: Sequence[str], rows: Iterable[Sequence[Any]], *, title: str = "") -> RenderableType:
    """Return a borderless table. Markup in cells is not interpreted.

    Cells in the column `state` are coloured. Cells in the column `action` are not wrapped, so that they can
    be copied.
    """
    rich_table = Table(
        box=None, pad_edge=False, title=title or None, title_justify="left", title_style="bold"
    )
    for column in columns:
        rich_table.add_column(column, header_style="bold", overflow="fold", no_wrap=column == "action")
    for row in rows:
        cells = zip(columns, row, strict=True)
        rich_table.add_row(
            *[styled(str(cell)) if name == "state" else words(on_one_line(cell)) for name, cell in cells]
        )
    return rich_table


def record_table[RecordT](columns: Sequence[Column[RecordT]], records: Iterable[RecordT]) -> RenderableType:
    """Return a `table` with one row for each record."""
    rows = ([cell(record) for _, cell in columns] for record in records)
    return table([name for name, _ in columns], rows)
