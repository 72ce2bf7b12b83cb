"""`process=True` with real processes, on a primary whose time and commits the test controls."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any
from unittest.mock import Mock, patch

import psutil
import pytest

from connserver import Plugin, Result, system
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import RequestKind
from connserver.errors import PluginLoadError
from connserver.limits import JOB_PROCESS_IDLE_S, JOB_PROCESS_START_S, JOB_PROCESSES
from connserver.plugin.secrets import use_secrets
from connserver.protocol.model import pack
from partition.features.background.job_processes.child import Exited
from partition.features.background.job_processes.messages import NearTimeout, Started
from partition.kernel.handlers.deadline import TimeLimits
from partition.loading.loader import load_plugin, load_plugins
from partition.testing import TestWorld
from partition.versions.loading import LoadedPlugins
from partition.versions.plugin_set import PluginSet
from tests.support.cluster import wait_for
from tests.support.promotion import Promoted

GAME = """
import os, subprocess, sys, threading
from connserver import *
plugin = Plugin("game", "{version}")

@plugin.background(process=True, durable={durable}, timeout_s=0.5)
def think(task: str):
    match task:
        case "pid": return os.getpid()
        case "version": return plugin.version
        case "refuse": raise Refused("mate", "no move is left")
        case "raise": raise ValueError("x" * 100_000)
        case "exit": os._exit(3)
        case "fork and exit": os._exit(3) if os.fork() else threading.Event().wait()
        case "hog": return bytes(3 << 30)[0]
        case "huge": return bytes(5 << 20)
        case "complex": return 1j
        case "wait": threading.Event().wait()
        case "engine": return subprocess.Popen([sys.executable, "-c", "import signal; signal.pause()"]).pid
        case "hold the GIL": os.write(2, b"%d\\n" % os.getpid()); sum(range(1 << 60))
        case "print": os.write(1, b"raw\\n"); print("key", secret("BOOK_KEY"), sys.stdin.read(), end="")
        case "BOOK_KEY" | "UNSET_KEY": return secret(task)
        case _: return task

@plugin.method("game.ask")
def ask(ctx, me: Object, task: str):
    return ctx.background(think, task=task)

@plugin.internal
def done(ctx, me: Object, result: Result): pass

@plugin.method("game.start")
def start(ctx, me: Object, task: str):
    ctx.background(think, then=done, task=task)
"""

either_kind = pytest.mark.parametrize("worker", [False, True], ids=["plain", "durable"], indirect=True)


def write_game(root: Path, version: str = "1", *, durable: bool = False) -> Path:
    (folder := root / version).mkdir(exist_ok=True)
    manifest = f'name = "game"\nversion = "{version}"\nlanguage = "python"\nentry = "main.py"\n'
    (folder / "plugin.toml").write_text(manifest)
    (folder / "main.py").write_text(GAME.format(version=version, durable=durable))
    return folder


class Worker(Promoted):
    """Users 1 and 2 are logged in. The events of processes are handled only while the test awaits one."""

    def __init__(self, root: Path, *, durable: bool = False) -> None:
        self._write = partial(write_game, root, durable=durable)
        super().__init__(root, load_plugins([self._write()]))
        self._events = SimpleQueue[Any]()
        self._sequence = 0
        vars(self.loop)["call_soon_threadsafe"] = lambda *call: self._events.put(call)
        self._done = vars(self.primary.group)["background_done"] = Mock(
            wraps=self.primary.group.background_done
        )
        self.pool = self.active.background.processes
        self.pool._report = self.report = Mock(return_value="n1-1")
        self.primary.set_level(KNOWN)
        for user in (1, 2):
            self._request(user, RequestKind.LOGIN, user=f"user{user}", next="digest")

    def _request(self, connection: int, kind: RequestKind, **fields: str) -> None:
        self._sequence += 1
        group, body = self.primary.group, pack({**fields})
        self.primary.when_active(lambda: group.request(70, connection, kind, self._sequence, body, group.now))
        self._commit()

    def _commit(self) -> None:
        self.loop.run(0.001)
        while not self.primary.queue.all_committed:
            self.primary.committed(self.primary.queue.head)
            self.loop.run(0.001)

    def start(self, task: str, user: int = 1) -> None:
        self._request(user, RequestKind.CALL, msg="game.start", task=task)

    def await_event(self, kind: type = object) -> None:
        while True:
            handle, child, event = self._events.get(timeout=60)
            handle(child, event)
            self._commit()
            if isinstance(event, kind):
                return

    def result(self) -> Result:
        while not self._done.call_args_list:
            self.await_event()
        result: Result = self._done.call_args_list.pop(0).args[2]
        return result

    def ask(self, task: str) -> Any:
        self.start(task)
        result = self.result()
        return result.code or result.error or result.value

    def reload(self, version: str) -> None:
        self.active.use(LoadedPlugins(PluginSet(), load_plugins([self._write(version)]), TimeLimits({}, 9)))

    @property
    def incident(self) -> str:
        return str(self.report.call_args.args[0])


@pytest.fixture
def worker(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Worker]:
    secrets = use_secrets(None)
    worker = Worker(tmp_path, durable=getattr(request, "param", False))
    yield worker
    worker.active.stop()
    use_secrets(secrets)


def assert_exits(pid: int) -> None:
    try:
        wait_for("the end of the process", lambda: not system.started_at(pid), 20)
    except BaseException:
        with suppress(psutil.Error):
            psutil.Process(pid).kill()
        raise


@either_kind
def test_a_process_starts_on_demand_survives_errors_and_exits_when_idle(worker: Worker) -> None:
    assert not worker.pool._children
    pid = worker.ask("pid")
    assert psutil.Process(pid).nice() > min(psutil.Process().nice(), 18)
    assert worker.ask("refuse") == "mate" and not worker.report.called
    for task, text in (
        ("raise", 'main.py", line 12'),
        ("huge", "has more than"),
        ("complex", "contain a complex"),
    ):
        worker.start(task)
        assert worker.result() == Result(None, "plugin_error", "game.think failed", incident="n1-1")
        assert text in worker.incident and len(worker.incident) < 10_000
    assert worker.ask("pid") == pid
    worker.loop.run(JOB_PROCESS_IDLE_S + 1)
    assert_exits(pid)


@either_kind
@pytest.mark.slow
def test_a_timeout_kills_the_process_and_its_programs(worker: Worker) -> None:
    worker.start("pid")
    worker.loop.run(1)  # the import does not count
    pid, engine = worker.result().value, worker.ask("engine")
    assert isinstance(pid, int)
    worker.start("wait")
    worker.await_event(NearTimeout)
    worker.loop.run(1)
    assert worker.result().error == "timeout" and ", in think\n" in worker.incident
    assert_exits(engine)
    assert_exits(pid)
    assert worker.ask("next") == "next"


@pytest.mark.slow
def test_a_crash_fails_only_the_job_that_was_running(worker: Worker) -> None:
    psutil.Process(pid := worker.ask("pid")).kill()
    assert_exits(pid)
    assert worker.ask("next") == "next"
    assert worker.ask("exit") == "plugin_error" and "exit status 3" in worker.incident


@pytest.mark.skipif(not system.LINUX, reason="only Linux limits memory")
@pytest.mark.slow
def test_a_forked_child_does_not_hide_a_crash(worker: Worker) -> None:
    assert worker.ask("fork and exit") == "plugin_error"


@either_kind
def test_a_job_holds_its_code_until_it_ends(worker: Worker, tmp_path: Path) -> None:
    folders = worker.active.background.folders.values()
    worker.start("version")
    worker.reload("2")
    assert list(folders) == [str(tmp_path / "1")]
    assert worker.result().value == "1" and not folders


@pytest.mark.linux("it limits memory with RLIMIT_DATA")
def test_a_process_that_runs_out_of_memory_is_not_reused(worker: Worker) -> None:
    assert worker.ask("hog") == "plugin_error" and "MemoryError" in worker.incident
    worker.await_event(Exited)


def test_a_process_that_cannot_start_fails_its_job(worker: Worker, tmp_path: Path) -> None:
    for target, failure in ("subprocess.Popen", OSError), ("threading.Thread.start", RuntimeError):
        with patch(target, side_effect=failure("none left")):
            assert worker.ask("pid") == "plugin_error" and "none left" in worker.incident
    (tmp_path / "1/main.py").write_text("import uninstalled_library")
    assert worker.ask("pid") == "plugin_error" and "main.py:1: ModuleNotFoundError" in worker.incident
    worker.start("pid")
    worker.loop.run(JOB_PROCESS_START_S * system.IMPORT_TIME_FACTOR + 1)
    assert worker.result().error == "timeout" and "not imported" in worker.incident


def test_secrets_are_current_and_redacted_from_prints(
    worker: Worker, capfd: pytest.CaptureFixture[str]
) -> None:
    for value in ("first-opening", "second-opening"):
        use_secrets({"BOOK_KEY": value}.get)
        assert worker.ask("BOOK_KEY") == value
    assert worker.ask("UNSET_KEY") == "plugin_error" and "secret set UNSET_KEY" in worker.incident
    assert worker.ask("print") is None
    line = 'process=w-n1-0 event=process.prints plugin=game version=1 stream=stdout text="key [redacted] "'
    assert line in capfd.readouterr().err


@either_kind
@pytest.mark.slow
def test_users_take_turns_and_waiting_jobs_follow_a_reload(worker: Worker) -> None:
    for _ in range(JOB_PROCESSES - 1):
        worker.start("wait")
        worker.await_event(Started)
    for task in ("version", "version", "last"):
        worker.start(task)
    worker.start("other user", user=2)
    worker.reload("2")
    assert [worker.result().value for _ in range(4)] == ["1", "2", "other user", "last"]
    assert len(worker.pool._children) == JOB_PROCESSES
    pid = worker.ask("pid")
    worker.reload("1")
    assert_exits(pid)
    assert worker.ask("version") == "1"
    pid = worker.ask("pid")
    worker.active.background.stop()
    assert_exits(pid)


@pytest.mark.skipif(not system.LINUX, reason="elsewhere, a process needs the GIL to exit")
@pytest.mark.slow
def test_a_busy_process_dies_with_its_worker(tmp_path: Path) -> None:
    program = (
        "import pathlib, runpy, sys\n"
        "runpy.run_path(sys.argv[1])['Worker'](pathlib.Path(sys.argv[2])).ask('hold the GIL')"
    )
    command = [sys.executable, "-c", program, __file__, os.fspath(tmp_path)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, cwd=Path(__file__).parents[5]) as parent:
        try:
            pid = next(int(line) for line in parent.stderr or () if line.strip().isdigit())
        finally:
            parent.kill()
    assert_exits(pid)


@pytest.mark.parametrize("durable", [False, True])
def test_a_test_world_checks_results_without_a_process(tmp_path: Path, durable: bool) -> None:
    world = TestWorld([load_plugin(write_game(tmp_path, durable=durable))])
    ann = world.login("ann")
    assert ann.call("game.ask", task="pid")["result"] == os.getpid()
    assert ann.call("game.ask", task="refuse")["code"] == "mate"
    ann.call("game.start", task="complex")
    with pytest.raises(AssertionError, match="contain a complex"):
        world.check()


def test_retries_need_a_durable_function() -> None:
    with pytest.raises(PluginLoadError, match="need durable=True"):
        Plugin("game", "1").background(process=True, retries=1)
