"""A cluster of three nodes on one machine, each with its own supervisor, folder and address.

The nodes share only the network and PostgreSQL, so a fault affects a single node. `close` removes all
processes, network namespaces and folders.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import re
import secrets
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any, Final

import psutil

from connserver.admin.cluster_secret import create_secret_file
from connserver.config import ClusterConfig, Locations, Overrides, find_secret_file, load_cluster
from connserver.errors import ConnServerError
from tests.failures.database import Database
from tests.failures.tampering import NODE, Tampering
from tests.support import alert_coverage
from tests.support.admin import WireAdmin
from tests.support.cluster import Mark, _die_with_the_tests, usual_settings, wait_for
from tests.support.network import Network, possible
from tests.support.ports import free_ports
from tests.support.shared import empty_database

ROOT: Final = Path(__file__).resolve().parents[2]
HERE: Final = Path(__file__).resolve().parent
NODES: Final = ("n1", "n2", "n3")
GATEWAY_PORT: Final = free_ports(2)[0]
"""The same on every node. The next port is free for a second gateway."""
DEATH_WINDOW_S: Final = 60.0
MAX_SPLITS: Final = 4
_DEATH: Final = re.compile(r"^time=(\S+) .*event=process\.died name=(\S+)", re.MULTILINE)
_BUG: Final = re.compile(r"^time=(?!.*(?:plugin\.incident|MemoryError)).* traceback=.*", re.MULTILINE)
"""A line of a log. A method may run out of time on a busy machine, and a worker out of memory."""
LINGERING_ALERTS: Final = ("failovers-frequent", "primary-moved")
"""These can outlast their cause by minutes."""
START_S: Final = 180.0
BOOTED: Final = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
"""Runs a command that reads the boot id from a file; only its own mount namespace sees that."""

CONFIGURATION: Final = """
[cluster]
name = "failures"
partition_groups = {groups}
[limits]
messages_per_s = 100000
bytes_per_s = 16777216
[auth]
allow_anonymous = true
resume_window_s = 3600
[storage]
dsn = "{dsn}"
[[plugins]]
path = "{plugin}"
{more}
"""


@dataclass
class Node:
    """One node: its supervisor and the processes that this started."""

    name: str
    address: str
    state: Path
    file: Path
    inside: list[str]
    program: tuple[str, ...]
    environment: dict[str, str] = field(default_factory=dict)
    process: subprocess.Popen[str] | None = None
    boot_id: str = ""
    """What the node takes for the number of the kernel's boot; "" for the real one. Needs a namespace."""
    python: str = sys.executable

    @property
    def folder(self) -> Path:
        """The folder with the node's stored data."""
        return self.state / "failures" / self.name

    def start(self, *arguments: str) -> None:
        """Start `cs-cluster up` for this node, without waiting until it is ready."""
        assert self.process is None, f"{self.name} runs"
        self.process = subprocess.Popen(
            self._command("up", "--json", *arguments),
            stdout=subprocess.PIPE,
            stderr=(self.state / "up.err").open("a"),
            text=True,
            env=self._environ(),
            preexec_fn=_die_with_the_tests,
        )

    def run(self, *arguments: str, timeout_s: float = START_S) -> subprocess.CompletedProcess[str]:
        """Run `cs-cluster` with these arguments on this node."""
        return subprocess.run(
            self._command(*arguments),
            capture_output=True,
            text=True,
            check=False,
            env=self._environ(),
            timeout=timeout_s,
        )

    def spawn(self, *arguments: str) -> subprocess.Popen[bytes]:
        """Start `cs-cluster` with these arguments in a process group of its own, as a shell does."""
        command = self._command(*arguments)
        return subprocess.Popen(command, stdout=subprocess.DEVNULL, env=self._environ(), process_group=0)

    def _command(self, *arguments: str) -> list[str]:
        inside = [*self.inside]
        if self.boot_id:
            file = self.state / "boot"
            file.write_text(self.boot_id)
            inside += ["sh", "-c", BOOTED, str(file)]
        options = ["--cluster", str(self.file), "--state-dir", str(self.state), "--node", self.name]
        return [*inside, self.python, "-P", "-m", *self.program, *options, *arguments]

    def _environ(self) -> dict[str, str]:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("CS_")}
        own = {name: value.replace(NODE, self.name) for name, value in self.environment.items()}
        return {**inherited, "NO_COLOR": "1", **own}

    def wait_up(self, timeout_s: float = START_S) -> None:
        """Wait until `up` reports that the node is ready."""
        assert self.process is not None and self.process.stdout is not None
        readable, _, _ = select.select([self.process.stdout], [], [], timeout_s)
        line = self.process.stdout.readline() if readable else ""
        assert line, f"{self.name} did not come up: {(self.state / 'up.err').read_text()[-2000:]}"
        json.loads(line)

    def processes(self) -> list[Mark]:
        """All running processes of the node, the supervisor first."""
        running: list[Mark] = []
        if self.process is None:
            return running
        with contextlib.suppress(psutil.NoSuchProcess):
            root = psutil.Process(self.process.pid)
            for process in (root, *root.children(recursive=True)):
                with contextlib.suppress(psutil.NoSuchProcess):
                    running.append(Mark.of(process))
        return [mark for mark in running if mark.alive()]

    def pids(self) -> dict[str, int]:
        """Name → pid of the running processes of the cluster; a name is, for example, `w-n1-0`."""
        by_name = {}
        for mark in self.processes():
            with contextlib.suppress(psutil.NoSuchProcess):
                name = psutil.Process(mark.pid).name()
                if name.startswith("cs:"):
                    by_name[name.removeprefix("cs:")] = mark.pid
        return by_name

    def kill(self) -> None:
        """Kill the supervisor if it still runs, and wait until all processes of the node have ended."""
        if self.process is None:
            return
        left = self.processes()
        with contextlib.suppress(ProcessLookupError):
            self.process.send_signal(signal.SIGCONT)
        self.process.kill()
        self.process.wait(10)
        if self.process.stdout is not None:
            self.process.stdout.close()
        self.process = None
        for mark in left:
            if mark.alive():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(mark.pid, signal.SIGCONT)
        with contextlib.suppress(AssertionError):
            wait_for("the end of a node", lambda: not any(mark.alive() for mark in left), 8)
        for mark in left:
            if mark.alive():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(mark.pid, signal.SIGKILL)

    def stop(self) -> None:
        """Shut the node down gracefully."""
        assert self.process is not None
        self.process.terminate()
        self.process.wait(START_S)
        self.kill()

    def deaths(self) -> Counter[str]:
        """Process name → crashes in the last minute, as counted by the current supervisor."""
        if self.process is None:
            return Counter()
        log = self.state / "failures" / "log" / "supervisor.log"
        since = max(time.time() - DEATH_WINDOW_S, psutil.Process(self.process.pid).create_time())
        rows = _DEATH.findall(log.read_text(errors="replace"))
        return Counter(name for at, name in rows if datetime.fromisoformat(at).timestamp() >= since)

    @contextlib.contextmanager
    def admin(self, kind: type[WireAdmin] = WireAdmin) -> Iterator[WireAdmin]:
        """A client for admin commands on this node."""
        config = self.config()
        with kind(config, Locations(config)) as admin:
            yield admin

    def config(self) -> ClusterConfig:
        """The configuration as this node reads it."""
        return _read(self.file, self.name, self.state)


@functools.cache
def _read(file: Path, node: str, state: Path) -> ClusterConfig:
    return load_cluster(file, environ={}, flags=Overrides(node=node, state_dir=state))


@dataclass
class World:
    """A cluster of three nodes, with its network and PostgreSQL. `groups`: with how many groups it begins."""

    folder: Path
    groups: int
    network: Network
    database: Database
    nodes: dict[str, Node]
    tampering: Tampering | None = None

    @property
    def gateways(self) -> list[tuple[str, int]]:
        """The addresses of the gateways, in the order of the nodes."""
        return [(node.address, GATEWAY_PORT) for node in self.nodes.values()]

    def up(self, timeout_s: float = START_S) -> World:
        """Start all nodes that do not run, and wait until the cluster is complete."""
        started = [node for node in self.nodes.values() if node.process is None]
        for node in started:
            node.start()
        for node in started:
            node.wait_up(timeout_s)
        wait_for("all groups", self.in_full, timeout_s)
        return self

    def status(self, node: str = "") -> dict[str, Any] | None:
        """The detailed `status` from this node, or from the first one that answers; None if none does."""
        for name in (node,) if node else self.nodes:
            try:
                with self.nodes[name].admin() as admin:
                    status = admin.ask("status", verbose=True)
                assert isinstance(status, dict)
                alert_coverage.observe(status)
                return status
            except ConnServerError:
                continue
        return None

    def in_full(self) -> bool:
        """Whether all processes of all nodes are ready, and all groups have a ready primary."""
        status = self.status()
        if status is None:
            return False
        groups = max(self.groups, len(status["groups"]))
        expected_count = 3 * (len(self.nodes) + groups)
        rows = [row for row in status["processes"] if row["role"] != "storage"]
        ready = [row for row in rows if row["state"] == "ready"]
        served = [row for row in status["groups"] if row["primary"] and row["state"] == "ready"]
        return len(ready) == len(rows) >= expected_count and len(served) == groups

    def health_problem(self) -> str:
        """An alert, unserved group or unready replica that any node shows; "" if there is none."""
        for name in self.nodes:
            if (status := self.status(name)) is None:
                return f"{name} does not answer"
            problems = [row["text"] for row in status["alerts"] if row["name"] not in LINGERING_ALERTS]
            for group in status["groups"]:
                if group["state"] != "ready" or not all(row["ready"] for row in group["members"]):
                    problems.append(f"group {group['id']} is {group['state']}, with {group['members']}")
            if problems:
                return f"{name}: {problems[0]}"
        return ""

    def has_settings(self) -> bool:
        """Whether all nodes run with the settings of cluster.toml, and none restarts for them any more."""
        with contextlib.suppress(ConnServerError), next(iter(self.nodes.values())).admin() as admin:
            settings = admin.ask("settings")
            uses = settings["nodes"].values()
            is_used = all({use["running"], use["file"]} == {settings["digest"]} for use in uses)
            return is_used and len(uses) == len(self.nodes) and not any(use["turn"] for use in uses)
        return False

    def primaries(self) -> dict[int, str]:
        """Group → node of its primary; without groups that have none."""
        status = self.status()
        return {row["id"]: row["primary"] for row in status["groups"] if row["primary"]} if status else {}

    def views(self) -> dict[int, int]:
        """Group → view."""
        status = self.status()
        return {row["id"]: row["view"] for row in status["groups"]} if status else {}

    def commits(self) -> dict[int, int]:
        """Group → the last committed op; {0: 0} if no node answers."""
        status = self.status()
        return {row["id"]: row["commit"] for row in status["groups"]} if status else {0: 0}

    def pid(self, name: str) -> int:
        """The pid of a running process, for example `w-n1-0`; 0 if there is none."""
        return self.nodes[name.split("-")[1]].pids().get(name, 0)

    def living(self, name: str) -> int:
        """Wait for a process to run, and return its pid. Use this for signals: pid 0 would signal the test
        run itself.
        """
        return wait_for(name, lambda: self.pid(name), DEATH_WINDOW_S)

    def bugs(self) -> set[str]:
        """The lines of all logs in which a process reports an exception that it did not expect."""
        bug_lines: set[str] = set()
        for node in self.nodes.values():
            for log in (node.state / "failures" / "log").glob("*.log"):
                with contextlib.suppress(FileNotFoundError):  # it is being rotated
                    bug_lines.update(_BUG.findall(log.read_text(errors="replace")))
        return bug_lines

    def rest(self, deaths: int = 2) -> None:
        """Wait until no process has crashed more often in the last minute; after five, it would stay down."""
        wait_for("a quiet minute", lambda: self._most_deaths() <= deaths, DEATH_WINDOW_S + 5)

    def _most_deaths(self) -> int:
        return max((count for node in self.nodes.values() for count in node.deaths().values()), default=0)

    def kill_all(self, processes: list[Mark]) -> None:
        """Kill these processes, which are all of the cluster, and wait for their end."""
        for mark in processes:
            with contextlib.suppress(ProcessLookupError):
                os.kill(mark.pid, signal.SIGKILL)
        for node in self.nodes.values():
            node.kill()

    def renew(self) -> None:
        """Start over with an empty world after many splits, because all workers share this machine."""
        if len(self.views()) - self.groups < MAX_SPLITS:
            return
        self.kill_all([mark for node in self.nodes.values() for mark in node.processes()])
        self.database.empty()
        for node in self.nodes.values():
            shutil.rmtree(node.state / "failures")
        self.up()

    def restart(self, configuration: str = "") -> None:
        """Kill all processes, and start them from their disks, with this cluster.toml if one is given."""
        self.kill_all([mark for node in self.nodes.values() for mark in node.processes()])
        if configuration:
            self.file.write_text(configuration)
        _read.cache_clear()
        self.up()
        wait_for("the settings of cluster.toml", self.has_settings, START_S)
        wait_for("all groups", self.in_full, START_S)

    @property
    def file(self) -> Path:
        """The cluster.toml of all nodes."""
        return self.folder / "cluster.toml"

    def close(self) -> None:
        """End all processes, and delete the cluster."""
        self.network.heal_all()
        for node in self.nodes.values():
            node.kill()
        self.database.close()
        self.network.close()
        shutil.rmtree(self.folder)


@contextlib.contextmanager
def tampered_world(**given: Any) -> Iterator[World]:
    """Like `new_world`, with patched processes (`tampering`)."""
    tampering = Tampering()
    try:
        with new_world(**given, **tampering.given()) as world:
            yield world
    finally:
        tampering.close()


@contextlib.contextmanager
def new_world(
    *,
    groups: int = 4,
    program: Iterable[str] = ("connserver.cli",),
    environment: dict[str, str] | None = None,
    more: str = "",
    plugin: Path = HERE / "plugin",
    tampering: Tampering | None = None,
    remote_database: bool = False,
) -> Iterator[World]:
    """A cluster that is not started yet; it is removed at the end."""
    # Not pytest's own folder: that is private, and root's PostgreSQL runs under another account.
    folder = Path(tempfile.mkdtemp(prefix="cf-"))
    folder.chmod(0o711)
    empty_database()  # nothing can be downloaded from within the network
    network = Network(NODES, cuttable=possible())
    if tampering is not None:
        tampering.begin(NODES)
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        stack.callback(network.close)
        database = Database(folder / "pg", network.outside if remote_database and network.cuttable else "")
        file = folder / "cluster.toml"
        file.write_text(_configuration(network, database.dsn, groups, plugin, more))
        create_secret_file(find_secret_file(file, {}), [secrets.token_urlsafe(32)])
        nodes = {}
        for name in NODES:
            (state := folder / name).mkdir(mode=0o711)
            nodes[name] = Node(
                name,
                network.address(name),
                state,
                file,
                network.inside(name),
                tuple(program),
                environment or {},
            )
        world = World(folder, groups, network, database, nodes, tampering)
        stack.pop_all()
        try:
            yield world
        finally:
            world.close()


def _configuration(network: Network, dsn: str, groups: int, plugin: Path, more: str) -> str:
    head = CONFIGURATION.format(groups=groups, dsn=dsn, plugin=plugin, more=more)
    rows = [
        f'[[nodes]]\nname = "{name}"\nhost = "{network.address(name)}"\n'
        f'gateways = ["{network.address(name)}:{GATEWAY_PORT}"]\n'
        for name in network.nodes
    ]
    return head + usual_settings(more) + "\n".join(rows)


def until(what: str, look: Any, timeout_s: float, interval_s: float = 0.02) -> bool:
    """Wait until `look` returns a true value; returns whether it did in time."""
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        if look():
            return True
        time.sleep(interval_s)
    return False
