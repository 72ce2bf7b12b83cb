"""A process that runs a game's bot script for many clients. It speaks with `run` as `generator` does.

Each bot starts to play as soon as it has logged in, so the joins are over when the measurement begins.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import runpy
import sys
import time
import traceback
from collections.abc import Awaitable, Callable
from pathlib import Path

from connserver import system
from connserver.devtools.bench.generator import MAX_CONCURRENT_LOGINS
from connserver.devtools.bench.job import Job
from connserver.devtools.bench.measured_client import MeasuredClient
from connserver.devtools.bench.reporter import REPORT_INTERVAL_S, Reporter, read_job
from connserver.errors import ClientError, ClusterError, Unreachable
from connserver.system.event_loop import new_event_loop

Play = Callable[[MeasuredClient, int], Awaitable[None]]


def load_script(path: Path) -> Play:
    """Execute a script, and return its function `play`. It can import the modules beside it."""
    sys.path.insert(0, str(path.resolve().parent))
    try:
        play = runpy.run_path(str(path)).get("play")
    except (Exception, SystemExit) as error:
        raise ClusterError(describe_failure(path, error)) from None
    if not inspect.iscoroutinefunction(play):
        raise ClusterError(f"{path} has no bot: define `async def play(client, number)`")
    return play


def describe_failure(path: Path, error: BaseException) -> str:
    """Describe an exception in one line, with the script's line that has raised it."""
    lines = [
        frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == str(path)
    ]
    return f"{path}{f':{lines[-1]}' if lines else ''}: {type(error).__name__}: {error}"


class ScriptGenerator:
    """The bots of one process."""

    def __init__(self, job: Job, play: Play, reporter: Reporter, loop: asyncio.AbstractEventLoop) -> None:
        self._job = job
        self._play = play
        self._reporter = reporter
        self._clients: list[MeasuredClient] = []
        self._playing: list[asyncio.Task[None]] = []
        self._login_slots = asyncio.Semaphore(MAX_CONCURRENT_LOGINS)
        self._is_game_full = False
        self._start: asyncio.Future[float] = loop.create_future()
        self._stop: asyncio.Future[float] = loop.create_future()

    async def run(self) -> None:
        """Log in, report from `go` until `stop` or until all bots have ended, and log out."""
        asyncio.get_running_loop().add_reader(sys.stdin.fileno(), self._read_commands)
        logins = [asyncio.create_task(self._log_in(number)) for number in self._job.numbers]
        while (await asyncio.wait(logins, timeout=REPORT_INTERVAL_S))[1]:
            self._reporter.write(entered=len(self._clients))
        self._reporter.write(ready=len(self._clients))
        await asyncio.wait([self._start, self._stop], return_when=asyncio.FIRST_COMPLETED)
        if self._start.done():
            await self._report_from(self._start.result())
        self._reporter.write(end=True)
        for task in self._playing:
            task.cancel()
        await asyncio.gather(*self._playing, return_exceptions=True)
        await asyncio.gather(*[client.close() for client in self._clients])

    def _read_commands(self) -> None:
        data = os.read(sys.stdin.fileno(), 4_096)
        words = data.split()
        if words[:1] == [b"go"]:
            self._start.set_result(float(words[1]))
        if not data or b"stop" in words:
            asyncio.get_running_loop().remove_reader(sys.stdin.fileno())
            self._stop.set_result(time.monotonic())

    async def _log_in(self, number: int) -> None:
        async with self._login_slots:
            if self._stop.done() or self._is_game_full:
                return
            try:
                client = await MeasuredClient(self._job, number, self._reporter).open()
            except ClientError as error:
                self._reporter.count_error(f"{error.error}: {error.reason}")
                self._is_game_full |= error.code == "full"
            except Unreachable as error:
                self._reporter.count_error(str(error))
            else:
                self._clients.append(client)
                self._playing.append(asyncio.create_task(self._run_bot(client, number)))

    async def _run_bot(self, client: MeasuredClient, number: int) -> None:
        try:
            await self._play(client, number)
        except (Exception, SystemExit) as error:
            self._reporter.count_error(f"a bot stopped at {describe_failure(Path(self._job.script), error)}")

    async def _report_from(self, due: float) -> None:
        while not all(task.done() for task in self._playing):
            due += REPORT_INTERVAL_S
            await asyncio.wait([self._stop], timeout=max(due - time.monotonic(), 0))
            if self._stop.done():
                return
            self._reporter.write()


def main() -> None:
    """Run the Job that standard input describes in its first line."""
    job = read_job()
    if job is None:
        return
    # What the script prints goes to standard error, because the reports are read from standard output.
    reporter = Reporter(os.fdopen(os.dup(sys.stdout.fileno()), "w", encoding="utf-8"))
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    try:
        play = load_script(Path(job.script))
    except ClusterError as error:
        reporter.count_error(str(error))
        reporter.write(end=True)
        return
    system.raise_open_files_limit(1 << 20)
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(ScriptGenerator(job, play, reporter, runner.get_loop()).run())


if __name__ == "__main__":
    main()
