"""Clusters for tests, started by the command line like a user's, each with its own folder and ports.

`cluster` is one per test module: three nodes, four partition groups, the plugins of this repository. At the
end of a test, its cluster is stopped and removed.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgpack
import psutil
import psycopg
import pytest

from connserver.client.blocking import Client
from connserver.config import Locations, Overrides, load_cluster
from connserver.errors import ClusterError
from connserver.protocol.encodings import Encoding
from connserver.storage.embedded import PORT, USER
from connserver.storage.lock import is_locked
from connserver.system import PR_SET_PDEATHSIG, prctl
from tests.support import alert_coverage
from tests.support.admin import WireAdmin
from tests.support.commits import OTHER_PYTHON
from tests.support.forked import Forked, run_command, start_command
from tests.support.ports import free_ports
from tests.support.shared import give_database

ROOT = Path(__file__).resolve().parents[2]
FAKES = ROOT / "tests" / "integration" / "fakes"
SLOWEST = 4
COMMAND_LINE = ("connserver.cli",)
"""The module of `cs-cluster`."""
PATIENT = "[replication]\nheartbeat_ms = 60\nsuspicion_ms = 1500\n"
"""So that on a busy machine only what a test does moves a primary."""
START_S = 180.0
"""The longest start of a cluster on a busy machine."""
STOP_S = 100.0
ANSWER_S = 10.0
NEWEST = """
SELECT data FROM (
    SELECT DISTINCT ON (oid) kind, data
    FROM (SELECT 0 AS round, * FROM objects UNION ALL SELECT * FROM newer) AS stored ORDER BY oid, round DESC
) AS newest WHERE kind = %s AND data IS NOT NULL
"""


def is_ready(row: dict[str, Any]) -> bool:
    """Whether a process in `status` is ready and still running. `status` reports an exit with some delay."""
    with contextlib.suppress(psutil.NoSuchProcess):
        return row["state"] == "ready" and psutil.Process(row["pid"]).status() != psutil.STATUS_ZOMBIE
    return False


def wait_for[T](what: str, look: Callable[[], T | None], timeout_s: float = 10.0) -> T:
    """Poll `look` until it returns a true value, and return that. On timeout, fail with `what`.

    `timeout_s` is far above the usual time, because a machine can temporarily be SLOWEST times slower.
    Polling uses at most a quarter of the time.
    """
    timeout_s *= SLOWEST
    until = time.monotonic() + timeout_s
    while True:
        begun = time.monotonic()
        found = look()
        if found:
            return found
        now = time.monotonic()
        assert now < until, f"{what}: not within {timeout_s} s"
        time.sleep(max(0.02, 3 * (now - begun)))


@dataclass(frozen=True)
class Mark:
    """Identifies a process even if its pid is reused."""

    pid: int
    created: float

    @classmethod
    def of(cls, process: psutil.Process) -> Mark:
        return cls(process.pid, process.create_time())

    def alive(self) -> bool:
        try:
            process = psutil.Process(self.pid)
            return process.create_time() == self.created and process.status() != psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return False


@dataclass
class Cluster:
    """A cluster's folder and, between `up` and `down`, its processes."""

    folder: Path
    ports: list[int]
    program: tuple[str, ...] = COMMAND_LINE
    environment: dict[str, str] = field(default_factory=dict)
    process: subprocess.Popen[str] | Forked | None = None
    table: list[dict[str, Any]] = field(default_factory=list)

    @property
    def file(self) -> Path:
        return self.folder / "cluster.toml"

    @property
    def command(self) -> list[str]:
        python = self.environment.get(OTHER_PYTHON, sys.executable)
        return [python, "-P", "-m", *self.program, *self.words]

    @property
    def words(self) -> list[str]:
        """The arguments that select this cluster."""
        return ["--cluster", str(self.file), "--state-dir", str(self.folder / "state")]

    @property
    def gateways(self) -> list[tuple[str, int]]:
        return [("127.0.0.1", port) for port in self.ports]

    @property
    def log_dir(self) -> Path:
        (folder,) = (self.folder / "state").glob("*/log")
        return folder

    def environ(self) -> dict[str, str]:
        kept = {name: value for name, value in os.environ.items() if not name.startswith("CS_")}
        return {**kept, "NO_COLOR": "1", **self.environment}

    def start(self, *arguments: str) -> subprocess.Popen[str] | Forked:
        """Start `up`, without waiting. `--from` is a recovery, unless `environment` says otherwise."""
        if "--from" in arguments:
            self.environment.setdefault("CS_RUNS_AS", "production")
        if self.program == COMMAND_LINE and "PYTHONPATH" not in self.environment:  # that is other code
            with (self.folder / "up.err").open("a") as errors:
                words = [*self.words, "up", *arguments]
                self.process = start_command(words, self.environ(), errors.fileno())
            return self.process
        self.process = subprocess.Popen(
            [*self.command, "up", *arguments],
            stdout=subprocess.PIPE,
            stderr=(self.folder / "up.err").open("a"),
            text=True,
            env=self.environ(),
            preexec_fn=_die_with_the_tests,
        )
        return self.process

    def up(self, *arguments: str, timeout_s: float = START_S) -> Cluster:
        """Run `up`, and wait until it reports that the cluster is ready."""
        process = self.start("--json", *arguments)
        assert process.stdout is not None
        readable, _, _ = select.select([process.stdout], [], [], timeout_s)
        line = process.stdout.readline() if readable else ""
        if not line:
            self.kill()
        assert line, f"up did not become ready: {self.errors()}"
        self.table = json.loads(line)["processes"]
        return self

    def errors(self) -> str:
        """The standard error of `up`."""
        return (self.folder / "up.err").read_text()

    def down(self, number: int = signal.SIGTERM) -> int:
        """Stop the supervisor with SIGTERM; returns its exit status."""
        assert self.process is not None
        below = self.below()
        self.process.send_signal(number)
        try:
            status = self.process.wait(STOP_S)
        finally:
            self.kill()
        left = [mark for mark in below if mark.alive()]
        assert not left, f"still running after the stop: {left}"
        return status

    def kill(self) -> None:
        """Kill any remaining processes."""
        if self.process is not None:
            below = self.below()
            if self.process.poll() is None:
                self.process.kill()
                self.process.wait()
            if self.process.stdout is not None:
                self.process.stdout.close()
            self.process = None
            wait_for("the end of all processes", lambda: not any(mark.alive() for mark in below))

    def below(self) -> list[Mark]:
        """All running descendants of the supervisor."""
        found = []
        with contextlib.suppress(psutil.NoSuchProcess):
            assert self.process is not None
            for process in psutil.Process(self.process.pid).children(recursive=True):
                with contextlib.suppress(psutil.NoSuchProcess):
                    found.append(Mark.of(process))
        return found

    def named(self) -> dict[str, int]:
        """Process name → pid, of the processes that the fork server has started."""
        found = {}
        for mark in self.below():
            with contextlib.suppress(psutil.NoSuchProcess):
                name = psutil.Process(mark.pid).name()
                if name.startswith("cs:"):
                    found[name.removeprefix("cs:")] = mark.pid
        return found

    def cli(
        self, *arguments: str, given: str = "", timeout_s: float = 90.0
    ) -> subprocess.CompletedProcess[str]:
        """Run a command for this cluster."""
        if self.program == COMMAND_LINE:
            return run_command([*self.words, *arguments], self.environ(), given, timeout_s)
        return subprocess.run(
            [*self.command, *arguments],
            input=given,
            capture_output=True,
            text=True,
            env=self.environ(),
            timeout=timeout_s,
            check=False,
        )

    def ask(self, *arguments: str) -> Any:
        """Run a command with --json and return its parsed output."""
        done = self.cli(*arguments, "--json")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    @contextlib.contextmanager
    def admin(self) -> Iterator[WireAdmin]:
        """A client for the admin API."""
        config = load_cluster(self.file, flags=Overrides(state_dir=self.folder / "state"))
        with WireAdmin(config, Locations(config)) as admin:
            yield admin

    def status(self) -> dict[str, Any]:
        """What `cs-cluster status --json` prints, without starting a program."""
        with self.admin() as admin:
            answer = admin.ask("status")
        assert isinstance(answer, dict)
        alert_coverage.observe(answer)
        return answer

    def crashes(self, group: int) -> int:
        """How many workers of a group have crashed, as the supervisor has logged it."""
        log = (self.log_dir / "supervisor.log").read_text()
        return len(re.findall(rf"event=process\.died name=w-n\d+-{group} ", log))

    def archived(self, kind: str) -> list[dict[str, Any]]:
        """The newest fields of all objects of this kind in the embedded PostgreSQL."""
        (sockets,) = (self.folder / "state").glob("*/**/sockets")
        with psycopg.connect(f"host='{sockets}' port={PORT} user={USER} dbname=postgres") as connection:
            rows = connection.execute(NEWEST, (kind,)).fetchall()
        return [msgpack.unpackb(data, strict_map_key=False) for (data,) in rows]

    def pid(self, name: str) -> int:
        """The pid of a process according to `status`."""
        return next(int(row["pid"]) for row in self.status()["processes"] if row["name"] == name)

    def in_full(self) -> bool:
        """Whether all processes are ready, and all groups are served."""
        with self.admin() as admin:
            processes, routes = admin.ask("status")["processes"], admin.ask("routes")["routes"]
        return all(map(is_ready, processes)) and all(row["state"] == "ready" for row in routes)

    def primary(self, group: int) -> str:
        """The node of a group's primary, as soon as it serves."""

        def served() -> str:
            with self.admin() as admin:
                row = next(row for row in admin.ask("routes")["routes"] if row["group"] == group)
            return str(row["node"]) if row["state"] == "ready" else ""

        return wait_for(f"the primary of group {group}", served, 20)

    def kill_primary(self, group: int) -> None:
        """Kill the worker of a group's primary."""
        os.kill(self.pid(f"w-{self.primary(group)}-{group}"), signal.SIGKILL)

    def kill_node(self, node: str) -> None:
        """Kill all processes of a node. The supervisor restarts them."""
        pids = [pid for name, pid in self.named().items() if node in name]
        assert len(pids) >= 3, "the node's gossip process, gateway and workers"
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):  # it has ended with one of the others
                os.kill(pid, signal.SIGKILL)

    def use_default_backups(self) -> None:
        """Remove `[backup]` from cluster.toml, which the first releases refuse."""
        self.file.write_text(self.file.read_text().replace(NO_BACKUPS, ""))

    def serves(self) -> bool:
        """Whether a client's call succeeds now, at the first gateway that accepts connections."""
        for host, port in self.gateways:
            with contextlib.suppress(ClusterError), Client(host, port, Encoding.JSON) as client:
                client.send({"msg": "room.join", "room": "lobby"})
                reply, _ = client.reply(ANSWER_S)
                return not reply.failed
        return False


NO_BACKUPS = "[backup]\nevery_hours = 0\n"
OPEN_ROOMS = "[rooms]\nopen = true\n"


def usual_settings(more: str) -> str:
    """The sections that `more` lacks: tests talk in undeclared rooms, and few of them need the backup job."""
    return "".join(text for text in (NO_BACKUPS, OPEN_ROOMS) if text.partition("\n")[0] not in more)


def configuration(
    ports: list[int], *, groups: int, plugins: list[Path], more: str = "", gateways: int = 1
) -> str:
    """The text of a cluster.toml with one node per list of ports, and one gateway per port."""
    nodes = [
        f'[[nodes]]\nname = "n{number}"\ngateways = {json.dumps([f"127.0.0.1:{port}" for port in own])}\n'
        for number, own in enumerate(zip(*[iter(ports)] * gateways, strict=True), start=1)
    ]
    attached = [f'[[plugins]]\npath = "{path}"\n' for path in plugins]
    head = f'[cluster]\nname = "test"\npartition_groups = {groups}\n'
    return "\n".join([head, usual_settings(more), *nodes, *attached, more])


def _die_with_the_tests() -> None:
    # also if the tests are killed, so that no fixture cleans up
    prctl(PR_SET_PDEATHSIG, signal.SIGTERM)


@contextlib.contextmanager
def new_cluster(
    *,
    nodes: int = 3,
    groups: int = 4,
    plugins: list[Path] | None = None,
    more: str = "",
    gateways: int = 1,
    database: bool = True,
) -> Iterator[Cluster]:
    """Yield a cluster that is not started yet, then stop and remove it.

    With `database`, it gets the files of an empty PostgreSQL, which the first start would otherwise create.
    """
    # Not pytest's own folder: that is private, and root's PostgreSQL runs under another account.
    folder = Path(tempfile.mkdtemp(prefix="cs-test-"))
    folder.chmod(0o711)
    ports = free_ports(nodes * gateways)
    attached = shipped_plugins() if plugins is None else plugins
    text = configuration(ports, groups=groups, plugins=attached, more=more, gateways=gateways)
    made = Cluster(folder, ports)
    made.file.write_text(text)
    if database:
        give_database(folder / "state" / "test" / "storage")
    try:
        yield made
    finally:
        made.kill()
        if any(is_locked(lock) for lock in folder.glob("state/*/lock")):
            made.cli("down")
        shutil.rmtree(folder)


def shipped_plugins() -> list[Path]:
    """The sample plugins of this repository that need no compiler, without the game of the demo page."""
    found = sorted(path.parent for path in (ROOT / "plugins").glob("*/plugin.toml"))
    found.remove(ROOT / "plugins/demo")
    found.remove(ROOT / "plugins/accounts")  # tests log in by name
    return [path for path in found if 'language = "c++"' not in (path / "plugin.toml").read_text()]


@contextlib.contextmanager
def new_fake_cluster(*, nodes: int = 1, groups: int = 2, forking: bool = True) -> Iterator[Cluster]:
    """A cluster with the real supervisor and fork server, whose processes do nothing."""
    with new_cluster(nodes=nodes, groups=groups, plugins=[], database=False) as made:
        made.program = ("fake_cluster",)
        made.environment = {"PYTHONPATH": str(FAKES), "FAKE_FORKING": str(int(forking))}
        yield made


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """A running cluster of three nodes and four groups for one test module."""
    with new_cluster() as made:
        made.up()
        yield made
        assert made.down() == 0


@pytest.fixture
def fake_cluster() -> Iterator[Cluster]:
    """A cluster whose processes do nothing, not started yet."""
    with new_fake_cluster() as made:
        yield made
