"""`cs-cluster dev`: runs the game in this folder locally, and hot-reloads it when a file is saved.

The development server itself is in `connserver.devtools`; this module wires it up and prints its output.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict
from functools import partial
from typing import Final

import click

from connserver.admin.host.checks.prerequisites import missing_name
from connserver.admin.host.database import is_running
from connserver.admin.host.startup_progress import progress
from connserver.admin.host.supervision import run_supervisor
from connserver.cli.development.typed_lines import can_answer, typed_lines
from connserver.cli.find import load
from connserver.cli.host.deletions import confirm_start, confirm_takeover, yes_option
from connserver.cli.host.reporters import TerminalReporter
from connserver.cli.output import console, echo, json_option, print_json, words
from connserver.cli.screen import as_typed
from connserver.cli.web_console import free_address
from connserver.cluster.admin_api.plugins import InvisibleFieldRow
from connserver.cluster.messages import ProcessRecord
from connserver.config import ClusterConfig
from connserver.devtools.debugger import Debugger
from connserver.devtools.plugin_output import Note, PageNotes, PluginOutput, Sources
from connserver.devtools.reloader import ROLLBACK_WORD, TASK_MODULES, Reloader
from connserver.errors import ClusterError
from connserver.runtime.overlay_files import UNLOCK_PATH, OverlayFiles
lazy from connserver.supervisor.interface.process import Supervisor

STABLE_S: Final = 2.0
"""How long gateways that crashed during the start must stay up before the page's address is printed."""
MAX_LAG_MS: Final = 1_000
"""With much more lag, client libraries would consider their gateway dead."""
DEBUG_PORT: Final = 5678
"""The port that IDEs suggest for debugpy."""
STYLES: Final = {"error": "red", "warning": "yellow"}


def _validate_address(context: click.Context, parameter: click.Parameter, value: str) -> str:
    from connserver.util.addresses import packed_address

    if packed_address(value) is None:
        raise click.BadParameter(f"{value!r} is not an IP address; 0.0.0.0 means all interfaces")
    return value


@click.command("dev")
@click.option(
    "--host",
    metavar="ADDRESS",
    callback=_validate_address,
    default="127.0.0.1",
    show_default=True,
    help="Local IP address on which other devices in the network can connect; 0.0.0.0 for all.",
)
@click.option(
    "--port",
    type=click.IntRange(0, 65_535),
    default=8080,
    show_default=True,
    help="Port that serves the web client and the game; 0 picks a free one.",
)
@click.option(
    "--lag",
    metavar="MS",
    type=click.IntRange(0, MAX_LAG_MS),
    default=0,
    help="Add this round-trip delay in milliseconds, with jitter, to every client's connection.",
)
@click.option(
    "--debug",
    is_flag=True,
    help="Stop at breakpoint(), and let an IDE attach with debugpy. Handlers have no time limit.",
)
@click.option(
    "--debug-port",
    metavar="PORT",
    type=click.IntRange(1, 65_535),
    help=f"Port for an IDE; further groups use the next ones. Implies --debug. Default: {DEBUG_PORT}.",
)
@yes_option
@json_option
@click.pass_context
def dev_command(
    context: click.Context,
    host: str,
    port: int,
    lag: int,
    debug: bool,
    debug_port: int | None,
    yes: bool,
    as_json: bool,
) -> int:
    """Run the game in this directory, and hot-reload its plugins when you save a file.

    One address serves the game and its `files`, or else `web/`, also through a tunnel. Clients
    stay connected during a reload. If a plugin fails to load, the error is shown and the previous version
    keeps running. Plugin output and handler errors appear here, and in a corner of the web client once you
    have opened the printed `output` address.

    Regardless of [auth], a name alone logs in as a test user. It never opens an account with credentials.

    \b
    Examples:
      cs-cluster new meadow && cd meadow && cs-cluster dev
      cs-cluster dev --host 192.168.1.5     # for phones on the same network
      cs-cluster dev --lag 100              # feel what a distant player feels
      cs-cluster dev --debug                # stop at breakpoints, while clients stay connected
    """
    from connserver.config import Locations, is_one_machine
    from connserver.config.developer import Developer
    from connserver.devtools.page_address import page_endpoint, page_origins, reserve_page
    from connserver.util.addresses import is_loopback

    page = page_endpoint(host, port)
    origins = page_origins(page)
    public_host = "" if is_loopback(host) else host
    debug = debug or debug_port is not None
    developer = Developer(
        host=public_host,
        page=page,
        origins=(*origins, f"http://localhost:{page.port}"),
        lag_ms=lag,
        debug=debug,
        console=free_address(),
    )
    config = load(context, developer=developer)
    if not is_one_machine(config.nodes):
        raise ClusterError(
            f"{config.file} has nodes on several machines, but `dev` runs all nodes on one; use "
            "`cs-cluster up`"
        )
    if notice := missing_name(config):
        echo(notice, err=True)
    confirm_takeover(config, yes=yes)
    if is_running(config):
        raise ClusterError(f"{config.cluster.name} is already running; stop it with `cs-cluster down`")
    confirm_start(config, yes=yes)
    if not config.plugins:
        echo(f"{config.file} has no [[plugins]], so only the built-in methods will work", err=True)
    gateways = [endpoint for node in config.nodes for endpoint in node.gateways]
    debug_port = debug_port or DEBUG_PORT
    if debug and any(gateway.port - debug_port in config.groups for gateway in gateways):
        raise ClusterError(f"the debugger's ports from {debug_port} include a gateway's; change --debug-port")
    has_page = bool(config.local.page_listen and gateways)
    reporter = DevReporter(config, origins if has_page else (), is_public=bool(public_host), as_json=as_json)
    locations = Locations(config)
    overlay = OverlayFiles(locations.cluster_dir)
    sources = Sources([plugin.path for plugin in config.plugins], config.file.parent)
    output = PluginOutput(locations.log_dir, sources, reporter.plugin_note, PageNotes(overlay.write_notes))
    if debug:
        has_terminal = can_answer if can_answer() else lambda: False  # as in `typed_lines`
        reporter.debugger = Debugger(debug_port, reporter, has_terminal, output.flush)
    reloader = Reloader(config, reporter, output, reporter.debugger)

    async def companion(supervisor: Supervisor) -> None:
        if has_page:
            reporter.overlay_key = overlay.ensure_key()
        if reporter.debugger is not None:
            await reporter.debugger.start(locations.debug_socket())
        with typed_lines(reloader.on_line) if config.plugins else contextlib.nullcontext():
            await asyncio.gather(output.run(), reloader.run(supervisor))

    with reserve_page(config):
        return run_supervisor(config, reporter, companion, TASK_MODULES)


class DevReporter(TerminalReporter):
    """Prints the addresses of the page and the gateways instead of a table of processes.

    `origins` are those of the page, if there is one. `is_public` means that other machines can connect. The
    start is complete only once the reloader has set `is_synced`.
    """

    def __init__(
        self,
        config: ClusterConfig,
        origins: Sequence[str],
        *,
        is_public: bool = False,
        as_json: bool,
    ) -> None:
        super().__init__(config, as_json=as_json)
        self._origins = origins
        self.overlay_key = ""
        self._lag_ms = config.local.lag_ms
        files = config.gateway.files
        self._missing_files = files if files and files != config.local.page_files else None
        self._is_public = is_public
        self.is_synced = False
        self.debugger: Debugger | None = None
        self._gateway_restarts = 0
        self._stable_at = 0.0
        self._deferred_output: list[Callable[[], None]] = []
        """Reload results from during the start, which are printed after the addresses."""

    def starting(self, records: Sequence[ProcessRecord]) -> bool:
        """See Reporter."""
        restarts = sum(record.restarts for record in records if record.role == "gateway")
        is_ready = super().starting(records)
        if restarts > self._gateway_restarts or (restarts and not is_ready):
            self._gateway_restarts, self._stable_at = restarts, time.monotonic() + STABLE_S
        return is_ready and self.is_synced and time.monotonic() >= self._stable_at

    def start_failure(self, records: Sequence[ProcessRecord]) -> str:
        """The web client is given all gateways, so it needs each of them, and their gossip processes."""
        failed = [row for row in records if row.state == "failed" and row.role in ("gateway", "gossip")]
        if not failed:
            return ""
        return f"{progress(failed).reasons}; see `cs-cluster logs --process {failed[0].name}`"

    def up(self, records: Sequence[ProcessRecord]) -> None:
        """See Reporter."""
        self._screen.clear()
        self._is_up = True
        gateways = [record.endpoint for record in records if record.role == "gateway"]
        failed = [record for record in records if record.state == "failed"]
        urls = [f"{origin}/" for origin in self._origins]
        output = f"{self._origins[0]}{UNLOCK_PATH}#{self.overlay_key}" if self.overlay_key else ""
        for record in failed:
            echo(f"{record.name}: {record.reason}", err=self._as_json)
        if self._as_json:
            page = urls[0] if urls else ""
            addresses = {"page": page, "output": output, "gateways": gateways, "lag_ms": self._lag_ms}
            print_json(addresses, pretty=False)
        else:
            echo(f"page      {' '.join(urls) or 'none (there is no folder `web`)'}")
            if self._missing_files:
                echo(f"          {self._missing_files} does not exist; build it, then start `dev` again")
            if output:
                echo(f"output    {output}")
                echo("          open it once to see plugin output in the page, and do not share it")
            echo(f"gateway   {' '.join(gateways)}")
            echo(as_typed("console   `cs-cluster console` has a playground for calling methods"))
            if self._lag_ms:
                echo(f"lag       {self._lag_ms} ms per round trip, with jitter, for all clients")
            if self._is_public:
                self._print_network_access(urls)
            elif urls:
                echo("A tunnel to the page's address lets friends play, and log in as your test users.")
            echo("Plugins are reloaded when you save a file. ^C stops the game.")
        for show in self._deferred_output:
            show()
        if self.debugger is not None:
            self.debugger.is_up = True

    def stopping(self, records: Sequence[ProcessRecord]) -> None:
        """See Reporter."""
        if self.debugger is not None:
            self.debugger.close()
        super().stopping(records)

    def _print_network_access(self, urls: Sequence[str]) -> None:
        """Warn that other machines can connect, and show the page's URL as a QR code for phones."""
        import segno

        if urls and console().is_terminal:
            segno.make((urls[1:] or urls)[0]).terminal(compact=True)  # the first may be the loopback URL
        echo("Everyone in your network can play, too, and log in as your test users.")

    def reload(self, text: str) -> None:
        """Print the result of a reload."""
        self._print_notice("reload", text if self._as_json else as_typed(text))

    def debug(self, text: str) -> None:
        """Print a notice of the debugger."""
        self._print_notice("debug", text)

    def prompt(self, text: str) -> None:
        """Print the output of pdb."""
        echo(text.expandtabs(), nl=False, err=self._as_json)

    def _print_notice(self, key: str, text: str) -> None:
        if not self._is_up:
            self._deferred_output.append(partial(self._print_notice, key, text))
        elif self._as_json:
            print_json({key: text}, pretty=False)
        else:
            echo(text)

    def invisible(self, fields: Sequence[InvisibleFieldRow]) -> None:
        """Print which stored data a reload has made invisible, and offer a rollback at a terminal."""
        if not self._is_up:
            self._deferred_output.append(partial(self.invisible, fields))
            return
        if self._as_json:
            print_json({"invisible": list(fields)}, pretty=False)
            return
        for field in fields:
            console().print(words(field.text, STYLES["warning"]), soft_wrap=True)
        if can_answer():
            echo(
                f"To keep it invisible, do nothing. Otherwise type {ROLLBACK_WORD} and press Enter: the "
                "previous version runs until you save again."
            )

    def plugin_note(self, note: Note, times: int) -> None:
        """Print a plugin's output or error. `times` is the number of repeats that it summarizes."""
        if self._as_json:
            print_json({"plugin": asdict(note) | {"times": times}}, pretty=False)
            return
        repeats = f" ({times} more times)" if times > 1 else ""
        text = "\n  ".join([note.text + repeats, *reversed(note.where)])
        console().print(words(text, STYLES.get(note.level, "")), soft_wrap=True)
