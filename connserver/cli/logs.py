"""`cs-cluster logs`: shows the logs of all processes of this host in one stream, sorted by time."""

from __future__ import annotations

import heapq
import time
from pathlib import Path
from typing import Any, Final

import click

from connserver.admin.log_files import TAIL_BYTES, TIME_PREFIX, Line, LogFile, lines, parse
from connserver.cli.find import load
from connserver.cli.output import echo, json_option, on_one_line, print_json
from connserver.errors import ClusterError

FOLLOW_S: Final = 0.1
"""Interval for reading new lines."""
INCIDENT: Final = "plugin.incident"
LINE_BYTES: Final = 1_000
"""More than most lines have."""


@click.command("logs")
@click.option(
    "--process",
    "-p",
    multiple=True,
    metavar="NAME",
    help="Show only this process, such as w-n1-0. Repeatable.",
)
@click.option("--follow", "-f", is_flag=True, help="Print new lines as they arrive, until Ctrl-C.")
@click.option(
    "--lines",
    "-n",
    "count",
    type=click.IntRange(0),
    default=100,
    show_default=True,
    help="Number of lines to show.",
)
@click.option("--incident", metavar="N", help="Show one incident with its traceback.")
@json_option
@click.pass_context
def logs_command(
    context: click.Context,
    process: tuple[str, ...],
    follow: bool,
    count: int,
    incident: str | None,
    as_json: bool,
) -> None:
    """Show the latest log lines of all processes on this host, merged by time.

    \b
    Examples:
      cs-cluster logs --follow
      cs-cluster logs --process w-n1-0 -n 20
      cs-cluster logs --incident n1-7
    """
    from connserver.config import Locations

    config = load(context)
    folder = Locations(config).log_dir
    if incident is not None:
        _show_incident(incident_lines(folder, incident), as_json=as_json)
        return
    files = _files(folder, process)
    found = list(heapq.merge(*[file.read() for file in files.values()]))
    _show(found[len(found) - min(count, len(found)) :], as_json=as_json)
    while follow:
        time.sleep(FOLLOW_S)
        for name, file in _files(folder, process).items():
            files.setdefault(name, file)
        _show(list(heapq.merge(*[file.read() for file in files.values()])), as_json=as_json)


def _files(folder: Path, names: tuple[str, ...], tail_bytes: int = TAIL_BYTES) -> dict[str, LogFile]:
    here = {path.stem: path for path in sorted(folder.glob("*.log"))}
    unknown = [name for name in names if name not in here]
    if unknown or not here:
        if not here:
            raise ClusterError(f"there are no logs in {folder}: the cluster has not run on this host yet")
        raise ClusterError(
            f"there is no log of {', '.join(unknown)} in {folder}; the processes are {', '.join(here)}"
        )
    return {name: LogFile(path, tail_bytes) for name, path in here.items() if not names or name in names}


def _show(found: list[Line], *, as_json: bool) -> None:
    for line in found:
        if as_json:
            print_json({"process": line.process, **parse(line.text)}, pretty=False)
        else:
            echo(line.text if TIME_PREFIX.match(line.text) else f"[{line.process}] {line.text}")


def last_lines(folder: Path, processes: tuple[str, ...], count: int) -> list[Line]:
    """The last lines of these processes, or of all, sorted by time."""
    found = heapq.merge(*[file.read() for file in _files(folder, processes, count * LINE_BYTES).values()])
    return list(found)[-count:]


def lines_with(folder: Path, word: str) -> list[Line]:
    """The lines with this word at the end of all logs, sorted by time. Others are not even decoded."""
    found, wanted = list[Line](), word.encode()
    for path in folder.glob("*.log"):
        with path.open("rb") as stream:
            stream.seek(max(0, path.stat().st_size - TAIL_BYTES))
            data = stream.read()
        at = data.find(wanted)
        while at >= 0:
            end = data.find(b"\n", at)
            line = data[data.rfind(b"\n", 0, at) + 1 : end if end >= 0 else len(data)]
            found += lines(path.stem, [line.decode("utf-8", "replace")])
            at = data.find(wanted, end) if end >= 0 else -1
    return sorted(found)


def incidents(folder: Path, limit: int) -> list[dict[str, Any]]:
    """The last failures of plugins on this host, the newest first, without their tracebacks."""
    found = [(line, parse(line.text)) for line in lines_with(folder, INCIDENT)]
    about = [(line, fields) for line, fields in found if fields.get("event") == INCIDENT]
    return [
        {
            "incident": str(fields.get("incident", "")),
            "time": line.time,
            "process": line.process,
            "what": fields.get("what", ""),
        }
        for line, fields in reversed(about[-limit:])
    ]


def incident_lines(folder: Path, incident: str) -> list[tuple[Line, dict[str, Any]]]:
    """The lines of an incident with their fields; ClusterError if there is none."""
    found = [(line, parse(line.text)) for line in lines_with(folder, incident)] if incident else []
    about = [(line, fields) for line, fields in found if str(fields.get("incident", "")) == incident]
    if not about:
        raise ClusterError(
            f"incident {incident} is not in the logs of this host ({folder}); it may have happened on "
            "another host, or its line was deleted by log rotation"
        )
    return about


def _show_incident(about: list[tuple[Line, dict[str, Any]]], *, as_json: bool) -> None:
    for line, fields in about:
        if as_json:
            print_json(fields, pretty=False)
            continue
        traceback = fields.pop("traceback", "")
        echo("\n".join(f"{key}: {on_one_line(value)}" for key, value in fields.items()))
        echo(f"\n{traceback}" if traceback else f"({line.process} logged no traceback)")
