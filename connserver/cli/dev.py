"""`cs-cluster dev`: runs the game in this folder on this machine, and reloads it when a file is saved.

What the plugins print and what fails is shown on the terminal and in the page (`plugin_output`).
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar, cast

import click

from connserver.cli.find import load
from connserver.cli.host.database import is_running
from connserver.cli.host.deletions import confirm_start, yes_option
from connserver.cli.host.outside import other_game
from connserver.cli.host.progress import progress
from connserver.cli.host.reporters import TerminalReporter
from connserver.cli.host.watch import run_supervisor
from connserver.cli.output import console, echo, json_option, print_json, words
from connserver.cli.plugins.change import UNCHANGED, Change, Followed, apply, follow_files, groups_of
from connserver.cli.typed_lines import can_answer, typed_lines
from connserver.cluster.messages import ProcessRecord
from connserver.devtools.plugin_output import Note, PageNotes, PluginOutput, Sources
from connserver.devtools.saved_files import SavedFiles, written
from connserver.errors import ClusterError
from connserver.limits import COMPILER_S
from connserver.native.build import sources_of
from connserver.plugin.invisible_fields import InvisibleField
from connserver.supervisor.events import LAST_LINE

if TYPE_CHECKING:
    from connserver.admin.client import Admin
    from connserver.config import ClusterConfig
    from connserver.devtools.pages import PageServer
    from connserver.supervisor.shell import Supervisor

CHECK: Final = "plugin-check"
CHECK_S: Final = 10.0
"""Time for loading the plugins; workers would not wait longer either."""
BEGIN_S: Final = 0.5
BEGIN_ATTEMPTS: Final = 120
"""Attempts, BEGIN_S apart, to reach the game after its start."""
STABLE_S: Final = 2.0
"""How long gateways that crashed during the start must stay up before the page's address is printed."""
BACK: Final = "back"
"""What the author types to run the previous version again, if a reload has made stored data invisible."""
MAX_LAG_MS: Final = 1_000
"""With much more, client libraries would take their gateway for dead."""
STYLES: Final = {"error": "red", "warning": "yellow"}


def _address(context: click.Context, parameter: click.Parameter, value: str) -> str:
    from connserver.util.addresses import packed_address

    if packed_address(value) is None:
        raise click.BadParameter(f"{value!r} is no IP address; 0.0.0.0 stands for all of this machine")
    return value


@click.command("dev")
@click.option(
    "--host",
    metavar="ADDRESS",
    callback=_address,
    default="127.0.0.1",
    show_default=True,
    help="Local IP address on which other devices in the network can connect; 0.0.0.0 for all.",
)
@click.option(
    "--port",
    type=click.IntRange(0, 65_535),
    default=8080,
    show_default=True,
    help="Port of the web client; 0 picks a free one.",
)
@click.option(
    "--lag",
    metavar="MS",
    type=click.IntRange(0, MAX_LAG_MS),
    default=0,
    help="Add this round-trip delay in milliseconds, with jitter, to every client's connection.",
)
@yes_option
@json_option
@click.pass_context
def dev_command(context: click.Context, host: str, port: int, lag: int, yes: bool, as_json: bool) -> int:
    """Run the game in this directory, and hot-reload its plugins when you save a file.

    Serves the `web` directory next to cluster.toml to browsers on this machine. Clients stay connected
    during a reload. If a plugin fails to load, the error is shown and the previous version keeps running.
    Plugin output and handler errors appear here and in a corner of the web client.

    Regardless of [auth], clients can also log in under any name without a token or password.

    \b
    Examples:
      cs-cluster new meadow && cd meadow && cs-cluster dev
      cs-cluster dev --host 192.168.1.5     # for phones on the same network
      cs-cluster dev --lag 100              # feel what a distant player feels
    """
    from connserver.config import Locations, is_one_machine
    from connserver.config.developer import Developer
    from connserver.devtools.pages import PageServer, page_urls
    from connserver.util.addresses import is_loopback

    origins = [url.rstrip("/") for url in (*page_urls(host, port), f"http://localhost:{port}/")]
    others = "" if is_loopback(host) else host
    developer = Developer(host=others, origins=tuple(origins) if port else (), lag_ms=lag)
    config = load(context, developer=developer)
    if not is_one_machine(config.nodes):
        raise ClusterError(
            f"{config.file} has nodes on several machines, but `dev` runs all nodes on one; use "
            "`cs-cluster up`"
        )
    if notice := other_game(config):
        echo(notice, err=True)
    if not is_running(config):
        confirm_start(config, yes=yes)
    if not config.plugins:
        echo(f"{config.file} has no [[plugins]], so only the built-in methods will work", err=True)
    folder = config.file.parent / "web"
    notes = PageNotes()
    gateways = [endpoint for node in config.nodes for endpoint in node.gateways]
    tls = config.gateway.tls_certificate_file is not None
    pages = (
        PageServer(folder, host, port, notes, gateways, tls=tls, config=config) if folder.is_dir() else None
    )
    try:
        reporter = DevReporter(config, pages, for_others=bool(others), as_json=as_json)
        sources = Sources([plugin.path for plugin in config.plugins], config.file.parent)
        output = PluginOutput(Locations(config).log_dir, sources, reporter.plugin_note, notes)
        reloader = Reloader(config, reporter, output)

        async def companion(supervisor: Supervisor) -> None:
            await asyncio.gather(output.run(), reloader.run(supervisor))

        return run_supervisor(config, reporter, companion, {CHECK: "connserver.cli.plugins.check"})
    finally:
        if pages is not None:
            pages.close()


class DevReporter(TerminalReporter):
    """Shows the addresses of the page and the gateway instead of a table of processes.

    `for_others`: other machines can connect, too. `runs_files`: the game runs the plugins as they are on
    disk, or cannot. The start is complete only then.
    """

    def __init__(
        self,
        config: ClusterConfig,
        pages: PageServer | None,
        *,
        for_others: bool = False,
        as_json: bool,
    ) -> None:
        super().__init__(config, as_json=as_json)
        self._pages = pages
        self._lag_ms = config.local.lag_ms
        self._for_others = for_others
        self.runs_files = False
        self._gateway_restarts = 0
        self._stable_at = 0.0
        self._early: list[Callable[[], None]] = []
        """Print results of reloads during the start, after the addresses."""

    def starting(self, records: Sequence[ProcessRecord]) -> bool:
        """See Reporter."""
        restarts = sum(record.restarts for record in records if record.role == "gateway")
        is_ready = super().starting(records)
        if restarts > self._gateway_restarts or (restarts and not is_ready):
            self._gateway_restarts, self._stable_at = restarts, time.monotonic() + STABLE_S
        return is_ready and self.runs_files and time.monotonic() >= self._stable_at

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
        urls = self._pages.urls if self._pages else []
        for record in failed:
            echo(f"{record.name}: {record.reason}", err=self._as_json)
        if self._as_json:
            page = urls[0] if urls else ""
            print_json({"page": page, "gateways": gateways, "lag_ms": self._lag_ms}, pretty=False)
        else:
            echo(f"page      {' '.join(urls) or 'none (there is no folder `web`)'}")
            echo(f"gateway   {' '.join(gateways)}")
            if self._lag_ms:
                echo(f"lag       {self._lag_ms} ms per round trip, with jitter, for all clients")
            if self._for_others:
                self._invite(urls)
            echo("Plugins are reloaded when you save a file. ^C stops the game.")
        for show in self._early:
            show()

    def _invite(self, urls: Sequence[str]) -> None:
        """Say that other machines can connect, and show the page's address for phones."""
        import segno

        if urls and console().is_terminal:
            segno.make((urls[1:] or urls)[0]).terminal(compact=True)  # the first can be that for this machine
        echo("Everyone in your network can play, too, and log in under any name.")

    def reload(self, text: str) -> None:
        """Print the result of a reload."""
        if not self._is_up:
            self._early.append(partial(self.reload, text))
        elif self._as_json:
            print_json({"reload": text}, pretty=False)
        else:
            echo(text)

    def invisible(self, found: Sequence[InvisibleField]) -> None:
        """Print which stored data a reload has made invisible, and ask what to do if someone may answer."""
        if not self._is_up:
            self._early.append(partial(self.invisible, found))
            return
        if self._as_json:
            print_json({"invisible": [one.row() for one in found]}, pretty=False)
            return
        for one in found:
            console().print(words(str(one), STYLES["warning"]), soft_wrap=True)
        if can_answer():
            echo(
                f"Keep it invisible? Then do nothing. Or type {BACK} and Enter: the previous version runs "
                "until you save again."
            )

    def plugin_note(self, note: Note, times: int) -> None:
        """Print what a plugin has printed, or its failure, which has happened so many times."""
        if self._as_json:
            print_json({"plugin": asdict(note) | {"times": times}}, pretty=False)
            return
        often = f" ({times} more times)" if times > 1 else ""
        text = "\n  ".join([note.text + often, *reversed(note.where)])
        console().print(words(text, STYLES.get(note.level, "")), soft_wrap=True)


class Reloader:
    """Watches the folders of the plugins, and reloads them in the running game.

    `dev` always runs the plugins of cluster.toml as they are on disk, also if other versions are attached in
    the stored state of the game.
    """

    def __init__(self, config: ClusterConfig, reporter: DevReporter, output: PluginOutput) -> None:
        self._config = config
        self._output = output
        self._folders = {plugin.path: plugin.handler_timeout_ms for plugin in config.plugins}
        self._reporter = reporter
        self._reloading = asyncio.Lock()
        """Held during a reload, so that the next one waits."""
        self._asked: Sequence[str] = ()
        """Plugins of which the last reload has made data invisible."""
        self._going_back: asyncio.Future[None] | None = None

    async def run(self, supervisor: Supervisor) -> None:
        """Watch and reload until cancelled."""
        if not self._folders:
            self._reporter.runs_files = True
            return
        saved = SavedFiles(self._folders)
        beginning = asyncio.ensure_future(self._begin())
        try:
            with typed_lines(self._answered):
                await self._watch(supervisor, saved)
        finally:
            beginning.cancel()

    async def _begin(self) -> None:
        """Reload what was saved while the game did not run; `_watch` handles later changes."""
        try:
            await self._take_over()
        finally:
            self._reporter.runs_files = True

    async def _take_over(self) -> None:
        at_start = written(self._folders)
        for _ in range(BEGIN_ATTEMPTS):
            try:
                async with self._reloading:
                    if written(self._folders) != at_start:
                        return  # a save may be incomplete now
                    followed = await in_thread(self._follow)
                if followed.changed and written(self._folders) == at_start:
                    names = ", ".join(followed.changed)
                    self._reloaded(
                        f"{names}: reloaded, because files have changed since the last run", followed
                    )
            except NotServed:
                await asyncio.sleep(BEGIN_S)
                continue
            except ClusterError as error:
                if written(self._folders) == at_start:
                    self._not_reloaded(error)
            return

    def _not_reloaded(self, problem: str | ClusterError) -> None:
        self._reporter.reload(self._output.not_reloaded(str(problem).removesuffix(UNCHANGED)))

    def _reloaded(self, text: str, followed: Followed) -> None:
        """Report a reload."""
        self._output.end_version()
        self._reporter.reload(text)
        self._asked = tuple(followed.invisible)
        found = [one for fields in followed.invisible.values() for one in fields]
        if found:
            self._reporter.invisible(found)
        for one in found:
            self._output.invisible(str(one))

    def _answered(self, line: str) -> None:
        """The author has typed a line."""
        if line == BACK and self._asked:
            self._going_back = asyncio.ensure_future(self._go_back(self._asked))
            self._asked = ()

    async def _go_back(self, names: Sequence[str]) -> None:
        """Run the previous versions of these plugins until the next save."""
        at_start = written(self._folders)
        try:
            async with self._reloading:
                if written(self._folders) != at_start:
                    return  # saved again meanwhile
                await in_thread(lambda: self._roll_back(names))
        except ClusterError as error:
            self._reporter.reload(str(error))
            return
        self._output.end_version()
        self._reporter.reload(f"{', '.join(names)}: the previous version runs until you save again")

    def _roll_back(self, names: Iterable[str]) -> None:
        with self._served() as cluster:
            for name in names:
                apply(cluster, Change(action="rollback", name=name), groups_of(cluster, "all"))

    def _follow(self) -> Followed:
        """Make the game run the plugins as they are on disk; NotServed if a group has no primary."""
        with self._served() as cluster:
            return follow_files(cluster, self._folders)

    @contextlib.contextmanager
    def _served(self) -> Iterator[Admin]:
        """The running game; NotServed if a group has no primary."""
        from connserver.admin.client import Admin
        from connserver.config import Locations

        try:
            cluster = Admin(self._config, Locations(self._config))
        except ClusterError as error:
            raise NotServed(str(error)) from None
        with cluster:
            for route in cluster.ask("routes")["routes"]:
                if route["state"] != "ready":
                    raise NotServed(route["reason"])
            yield cluster

    async def _watch(self, supervisor: Supervisor, saved: SavedFiles) -> None:
        while True:
            names = ", ".join(await saved.next())
            # In a separate process, because loading a plugin runs its code.
            compiling = any(sources_of(folder) for folder in self._folders)
            problem = await supervisor.run_task(CHECK, CHECK_S + compiling * COMPILER_S)
            problem = problem.partition(LAST_LINE)[2] or problem
            if problem:
                self._not_reloaded(problem)
                continue
            followed = Followed()
            try:
                async with self._reloading:
                    followed = await in_thread(self._follow)
            except NotServed:
                # The game does not run, perhaps because of the old version: restart with the new files.
                workers = tuple(record.name for record in supervisor.records() if record.role == "worker")
                supervisor.restart(workers)
            except ClusterError as error:
                self._not_reloaded(error)
                continue
            self._reloaded(f"{names}: reloaded", followed)


class NotServed(ClusterError):
    """A group has no primary at the moment."""


T = TypeVar("T")


async def in_thread(work: Callable[[], T]) -> T:
    """Run blocking work in a daemon thread, which does not delay the exit of this process."""
    loop = asyncio.get_running_loop()
    done: asyncio.Future[T] = loop.create_future()

    def settle(result: T | None, error: BaseException | None) -> None:
        if done.cancelled():
            return
        if error is not None:
            done.set_exception(error)
        else:
            done.set_result(cast("T", result))

    def run() -> None:
        result, failure = None, None
        try:
            result = work()
        except BaseException as error:
            failure = error
        with contextlib.suppress(RuntimeError):  # the loop has ended meanwhile
            loop.call_soon_threadsafe(settle, result, failure)

    threading.Thread(target=run, daemon=True).start()
    return await done
