"""Prints the progress of a start or shutdown, the process table, and commands for the user to type.

On a terminal, progress is updated in place. Otherwise each step gets a line.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import click

from connserver import system
from connserver.admin.host.startup_progress import Progress, progress, shown_endpoint
from connserver.cli.output import ChangingText, at_terminal, console, echo, table
from connserver.cluster.messages import ProcessRecord
from connserver.config import ClusterConfig
from connserver.config.active_settings import active_config
from connserver.system import shell_words
from connserver.util.addresses import is_wildcard
lazy from connserver.runtime.web_files.site import Site

WAIT_REPORT_DELAY_S: Final = 1.0
"""Without a terminal, what a process waits for is shown after this time."""
SLOW_S: Final = 10.0
"""When a start takes longer, a hint to `cs-cluster status` is shown."""

CALLED_AS: Final = "CONNSERVER_CALLED_AS"
"""The variable in which a wrapper such as ./cs passes the name that it was called by, for messages."""


_COMMAND: Final = re.compile(
    "`cs-cluster "
    r"(?=((?:balance|call|console|down|failover|logs|object|parked|recover|room|route|session|status|user)\b"
    r"|group list|plugin (?!build|new)|up`)|)"
)
"""The start of a command in a message. Group 1 matches if the command addresses a particular cluster."""


class Screen:
    """Shows the progress of one `up`, unless it is `quiet`."""

    def __init__(self, title: str, file: Path, *, quiet: bool = False) -> None:
        self._title = title
        self._hint = f"this is taking a while; run `{command('status', file)}` in another terminal to see why"
        self._started_at = time.monotonic()
        """When the start began, or a group was last seen loading."""
        self._advanced_at = self._started_at
        """When `_steps` last changed, or a group was last seen loading."""
        self._steps: tuple[str, ...] = ()
        self._was_loading = False
        self._quiet = quiet
        self._text = ChangingText()
        self._printed: set[str] = set()
        self._since: dict[str, float] = {}
        """When each current line of `Progress.waits` first appeared."""

    def show(self, records: Sequence[ProcessRecord], blockers: Sequence[str] = ()) -> Progress:
        """Show and return the progress of a start. `blockers` say why it cannot complete by itself."""
        now = progress(records)
        if self._quiet:
            return now
        if now.steps != self._steps or now.loading or self._was_loading:
            self._steps, self._advanced_at = now.steps, time.monotonic()
        if now.loading or self._was_loading:
            self._started_at = time.monotonic()  # a load explains itself, so it does not count as slow
        self._was_loading = bool(now.loading)
        is_slow = now.waits and not blockers and time.monotonic() - self._started_at >= SLOW_S
        hint = [self._hint] if is_slow else []
        if time.monotonic() - self._advanced_at >= SLOW_S:
            hint += now.stuck
        blockers = [as_typed(line) for line in blockers]
        if at_terminal():
            waits = "".join(f"\n  {line}" for line in (*blockers, *now.waits[:5], *hint))
            self._text.show(f"{self._title}: {' · '.join(now.steps)}{waits}")
        else:
            for line in (*now.reached, *blockers, *now.loading, *self._lasting(now.waits), *hint):
                self._print_once(line)
        return now

    def show_stop(self, records: Sequence[ProcessRecord]) -> None:
        """Show how many processes still run."""
        running = [record.name for record in records if record.pid and record.role != "supervisor"]
        if not self._quiet and at_terminal():
            self._text.show(f"stopping {self._title}: {len(running)} processes left")

    def clear(self) -> None:
        """Remove the progress from the terminal."""
        self._text.clear()

    def _lasting(self, waits: Sequence[str]) -> list[str]:
        """Select the waits that have lasted for WAIT_REPORT_DELAY_S."""
        now = time.monotonic()
        self._since = {wait: self._since.get(wait, now) for wait in waits}
        return [wait for wait, since in self._since.items() if now - since >= WAIT_REPORT_DELAY_S]

    def _print_once(self, line: str) -> None:
        if line not in self._printed:
            self._printed.add(line)
            echo(line)


def show_table(records: Sequence[ProcessRecord], file: Path, *, foreground: bool, page: str = "") -> None:
    """Print the table of processes, the reasons of failed ones, commands to try next, and the web page."""
    columns = ("node", "process", "pid", "endpoint", "state")
    rows = [
        (record.node, record.name, record.pid or "", shown_endpoint(record), record.state)
        for record in records
    ]
    console().print(table(columns, rows))
    for record in records:
        if record.state == "failed":
            echo(f"{record.name}: {record.reason}\n  see {command('logs', file)} --process {record.name}")
    gateways = [record.state for record in records if record.role == "gateway"]
    if "failed" in gateways:
        echo("\nA gateway has failed, so its clients cannot connect. To see why:")
        lines = ["status", "logs"]
    else:
        echo("\nNow try:")
        ping = shell_words('{"msg":"ping"}')  # cmd.exe and PowerShell have no common way to quote that
        lines = ["status", f"send {ping}" if ping.startswith("'") else "send msg:ping", "client"]
    for line in lines:
        echo(f"  {command(line, file)}")
    echo("^C stops the cluster." if foreground else f"To stop it:\n  {command('down', file)}")
    if page:
        echo(f"\nOpen {page} in a browser.")


def page_address(config: ClusterConfig, records: Sequence[ProcessRecord]) -> str:
    """Return the URL of the web page at this host's first ready gateway, or "" if there is none."""
    config = active_config(config)
    settings = config.gateway
    if settings.files is None or settings.proxy_protocol:
        return ""
    with contextlib.suppress(OSError):
        if not Site(settings.files, config).locate(Path(settings.fallback_page or "index.html")):
            return ""
    if config.https.domain:
        return f"{config.https.origin}/"
    ready = {record.endpoint for record in records if record.role == "gateway" and record.state == "ready"}
    for node in config.host_nodes:
        for gateway in node.gateways:
            if str(gateway) in ready:
                address = replace(gateway, host=node.host) if is_wildcard(gateway.host) else gateway
                return f"{'https' if settings.tls_certificate_file else 'http'}://{address}/"
    return ""


def program(folder: Path | None = None) -> str:
    """Return the name by which the user calls `cs-cluster`, from here or from `folder`."""
    called = os.environ.get(CALLED_AS, "cs-cluster")
    if folder is not None and Path(called).name != called:
        return system.shell_words(Path(system.relative_path(called, folder)))
    return system.shell_words(called)


def command(line: str, file: Path) -> str:
    """Return the complete command line that the user must type to run `line` on this cluster."""
    context = click.get_current_context(silent=True)
    state_dir = context.find_root().obj["state_dir"] if context else None
    return " ".join([program(), *_selection(file, state_dir), line])


def as_typed(message: str, options: Mapping[str, str | None] | None = None) -> str:
    """Rewrite the commands in a message as the user must type them.

    They get the program's actual name and the options that select this cluster. `options` are the global
    options, by default those of the running command.
    """
    if options is None:
        context = click.get_current_context(silent=True)
        options = context.find_root().obj if context else {}
    selection = _selection(
        Path(options.get("cluster") or "cluster.toml").absolute(), options.get("state_dir")
    )

    def typed(match: re.Match[str]) -> str:
        return f"`{' '.join([program(), *(selection if match[1] else ())])} "

    return _COMMAND.sub(typed, message)


def _selection(file: Path, state_dir: str | None) -> list[str]:
    """The options that select the cluster of this file."""
    words = []
    if file != Path("cluster.toml").absolute():
        with contextlib.suppress(ValueError):
            file = file.relative_to(Path.cwd())
        words += ["--cluster", system.shell_words(file)]
    if state_dir:
        words += ["--state-dir", system.shell_words(state_dir)]
    return words
