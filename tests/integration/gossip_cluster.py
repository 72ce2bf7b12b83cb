"""Real gossip processes of one cluster, with workers and administrators simulated by the test."""

from __future__ import annotations

import json
import os
import select
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import zmq

from connserver.cluster.activity_page import ActivityWriter, activity_page_path
from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import (
    AdminReply,
    AdminRequest,
    GetRoutes,
    Role,
    RouteEntry,
    Routes,
    Submit,
)
from connserver.config import Locations, Overrides, load_cluster
from connserver.transport import sockets
from tests.support import alert_coverage
from tests.support.forked import Forked
from tests.unit.gossip.model_worker import ModelWorker

DEADLINE_S = 60.0
"""For anything that is waited for; the machine may be busy."""

REPLICATION = "heartbeat_ms = 60\nsuspicion_ms = 1500"
"""On a busy machine the default would move groups while tests use them. Crashes are noticed without it."""

Table = dict[int, RouteEntry]
"""Routes by group."""

CHILD = """
import json, sys
from pathlib import Path
from connserver.config import Overrides, Locations, load_cluster
from connserver.runtime.process import ProcessOptions, run, run_and_exit
from gossip.daemon import main
from gossip.alerts.registry import AFTER_S
AFTER_S.update({"node-stopped": 1.0, "copies-behind": 1.0})  # otherwise tests would wait for minutes
given = json.loads(sys.argv[1]) | {"lifeline_fd": int(sys.argv[2]), "status_fd": int(sys.argv[3])}
flags = Overrides(state_dir=Path(given.pop("state")))
config = load_cluster(Path(given.pop("file")), environ={}, flags=flags)
options = ProcessOptions(role="gossip", config=config, locations=Locations(config), **given)
run_and_exit(lambda: run(options, main))
"""


class Child:
    """One gossip process, which ends with the test."""

    def __init__(self, cluster: Cluster, node: str, file: Path) -> None:
        lifeline, self._lifeline = os.pipe()
        self._status, status = os.pipe()
        options = {"node": node, "name": f"g-{node}", "file": str(file), "state": str(cluster.state)}
        self.log = cluster.folder / f"g-{node}-{time.monotonic_ns()}.log"
        with self.log.open("wb") as log:
            streams = 0, log.fileno(), log.fileno()
            self.process = Forked(CHILD, [json.dumps(options)], streams, (lifeline, status))
        os.close(lifeline)
        os.close(status)

    def ready(self) -> dict[str, Any]:
        """Wait for the status line of the process."""
        readable, _, _ = select.select([self._status], [], [], DEADLINE_S)
        line = os.read(self._status, 4096) if readable else b""
        assert line, f"not ready: {self.log.read_text()}"
        return dict(json.loads(line))

    def kill(self) -> None:
        """Kill the process with SIGKILL, and reap it."""
        self.process.kill()
        self.process.wait(DEADLINE_S)

    def close(self) -> None:
        """End the process, if it runs."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGCONT)
            self.kill()
        os.close(self._lifeline)
        os.close(self._status)


class Voice(ABC):
    """A local client of a gossip process, which sends and receives messages."""

    @abstractmethod
    def send(self, payload: bytes) -> None:
        """Send the bytes of a message, after waiting for the connection."""

    @abstractmethod
    def receive(self, seconds: float) -> bytes:
        """The bytes of the next message; empty if none arrives in time."""

    def say(self, message: Any) -> None:
        """Send a message, after waiting for the connection."""
        self.send(encode(message))

    def hear(self, kind: type, accept: Callable[[Any], bool] = lambda message: True) -> Any:
        """The next message of an accepted kind."""
        until = time.monotonic() + DEADLINE_S
        while True:
            message = self._one(until)
            if isinstance(message, kind) and accept(message):
                return message

    def take(self, message: Any) -> None:  # noqa: B027 - most do nothing
        """Handle a received message."""

    def _one(self, until: float) -> Any:
        left = until - time.monotonic()
        payload = self.receive(left) if left > 0 else b""
        assert payload, f"nothing of it within {DEADLINE_S:g} s"
        message = decode(payload)
        self.take(message)
        return message


def _received(socket: sockets.Socket, seconds: float) -> list[bytes] | None:
    """The frames of the next message; None if none arrives in time."""
    until = time.monotonic() + seconds
    while (left := until - time.monotonic()) > 0 and socket.poll(int(left * 1000) + 1):
        if (frames := sockets.receive(socket)) is not None:
            return frames
    return None


class Peer(Voice):
    """A DEALER socket connected to a node's local socket."""

    def __init__(self, cluster: Cluster, node: str, identity: bytes) -> None:
        self.socket = sockets.dealer(cluster.context, identity, cluster.locations.gossip_endpoint(node))

    def send(self, payload: bytes) -> None:
        """See Voice."""
        assert self.socket.poll(int(DEADLINE_S * 1000), zmq.POLLOUT), "no connection"
        assert sockets.send(self.socket, [payload]) is sockets.SendResult.YES

    def receive(self, seconds: float) -> bytes:
        """See Voice."""
        return frames[-1] if (frames := _received(self.socket, seconds)) else b""


class BlockingPipe:
    """`connserver.transport.pipes.Pipe` without an event loop. It reconnects when the other end has closed
    it.
    """

    def __init__(self, path: str, name: bytes) -> None:
        self._path, self._name = path, name
        self._socket: socket.socket | None = None
        self._unread = b""

    def _open(self, until: float) -> socket.socket | None:
        while self._socket is None and time.monotonic() < until:
            connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            connection.settimeout(DEADLINE_S)
            try:
                connection.connect(self._path)
                connection.sendall(len(self._name).to_bytes(4, "little") + self._name)
            except OSError:
                connection.close()
                time.sleep(0.01)
            else:
                self._socket, self._unread = connection, b""
        return self._socket

    def send(self, payload: bytes) -> None:
        """Send a message, and wait until the other end has received it."""
        until = time.monotonic() + DEADLINE_S
        while connection := self._open(until):
            try:
                connection.sendall(len(payload).to_bytes(4, "little") + payload)
            except OSError:
                self.close()
            else:
                return
        raise AssertionError("no connection")

    def receive(self, seconds: float) -> bytes:
        """The next message; empty if none arrives in time."""
        until = time.monotonic() + seconds
        while not (whole := self._take()):
            connection = self._open(until)
            left = max(0.0, until - time.monotonic())
            if connection is None or not select.select([connection], [], [], left)[0]:
                return b""
            try:
                read = connection.recv(1 << 16)
            except OSError:
                read = b""
            self._unread += read
            if not read:
                self.close()
        return whole

    def _take(self) -> bytes:
        end = 4 + int.from_bytes(self._unread[:4], "little")
        if len(self._unread) < max(end, 5):
            return b""
        whole, self._unread = self._unread[4:end], self._unread[end:]
        return whole

    def close(self) -> None:
        """End the connection."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None


class Worker(Voice):
    """A simulated worker: a real process, an activity page with a rising progress counter, and a pipe to the
    gossip process.

    Received messages go through a model of a worker, which restarts when it must.
    """

    def __init__(self, cluster: Cluster, node: str, group: int) -> None:
        self.process = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
        self.node, self.group, self.pid = node, group, self.process.pid
        self.endpoint = f"ipc:///nowhere/w-{node}-{group}-{self.pid}"
        self.model = ModelWorker(group, self.pid, self.endpoint, time.monotonic())
        self.note = ActivityWriter(activity_page_path(cluster.locations.node_dir(node), group))
        self.pipe = BlockingPipe(cluster.locations.gossip_pipe(node), self.model.identity)

    def send(self, payload: bytes) -> None:
        """See Voice."""
        self.pipe.send(payload)

    def receive(self, seconds: float) -> bytes:
        """See Voice."""
        return self.pipe.receive(seconds)

    def attach(self) -> Role:
        """Attach with the state after op 0; returns the first Role."""
        self.say(self.model.hello())
        role = self.hear(Role)
        assert isinstance(role, Role)
        return role

    def take(self, message: Any) -> None:
        """Pass a message to the model, which replies to it."""
        for answer in self.model.receive(message, time.monotonic()):
            self.say(answer)

    def submit(self, *payloads: bytes) -> Submit:
        """Execute something, and submit its entry."""
        message = self.model.submit(*payloads)
        self.say(message)
        return message

    def learn(self, count: int) -> list[bytes]:
        """Wait until the worker has this many committed entries, and return them."""
        until = time.monotonic() + DEADLINE_S
        while len(self.model.entries) < count:
            self._one(until)
        return [self.model.entries[op] for op in sorted(self.model.entries)]

    def kill(self) -> None:
        """Kill and reap the process; its socket sends nothing any more."""
        self.process.kill()
        self.process.wait(DEADLINE_S)
        self.pipe.close()

    def close(self) -> None:
        """Release the worker's process and resources."""
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait(DEADLINE_S)
        assert self.process.stdin is not None
        self.process.stdin.close()
        self.pipe.close()


class ProgressTicker:
    """A thread that advances the progress counters of running workers, as their event loops would."""

    def __init__(self, workers: list[Worker]) -> None:
        self._workers = workers
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._beat, name="heart")
        self._thread.start()

    def _beat(self) -> None:
        while not self._over.wait(0.1):
            for worker in list(self._workers):
                worker.note.step()

    def stop(self) -> None:
        """Stop the progress of all workers."""
        self._over.set()
        self._thread.join()


class Cluster:
    """`nodes` gossip processes, each with its own folder. `hosts`: their addresses, if they use a network."""

    def __init__(self, nodes: int = 3, groups: int = 3, hosts: Mapping[str, str] | None = None) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="cs-", dir="/tmp"))
        self.state = self.folder / "s"
        self.names = [f"n{number}" for number in range(1, nodes + 1)]
        self._hosts = hosts or {}
        self.file = self.write("cluster.toml", groups)
        config = load_cluster(self.file, environ={}, flags=Overrides(state_dir=self.state))
        self.locations = Locations(config)
        self.context = sockets.context()
        self.children: dict[str, Child] = {}
        self.workers: list[Worker] = []
        self._heart = ProgressTicker(self.workers)
        self._closing: list[Any] = []
        self._count = 0

    def write(self, name: str, groups: int, replication: str = "") -> Path:
        """Write a cluster.toml; `replication`: a line for this section."""
        hosts = {node: f'host = "{host}"\n' for node, host in self._hosts.items()}
        nodes = "".join(f'[[nodes]]\nname = "{node}"\n{hosts.get(node, "")}' for node in self.names)
        path = self.folder / name
        settings = f"[replication]\n{REPLICATION}\n{replication}\n"
        storage = '[storage]\ndsn = "host=/nowhere"\n' if hosts else ""
        shared = f'name = "demo"\npartition_groups = {groups}\ninsecure_network = true\n'
        path.write_text(f"[cluster]\n{shared}{nodes}{storage}{settings}")
        return path

    def start(self, *names: str, file: Path | None = None) -> None:
        """Start the gossip processes of these nodes (default: all), and wait until they are ready."""
        started = [(name, Child(self, name, file or self.file)) for name in names or self.names]
        for name, child in started:
            self.children[name] = child
            self._closing.append(child)
        for _, child in started:
            child.ready()

    def attach_all(self, *names: str) -> dict[tuple[str, int], Worker]:
        """Attach a worker for each group on these nodes (default: all); returns them by node and group."""
        return {(name, group): self.worker(name, group) for group in range(3) for name in names or self.names}

    def worker_of(self, node: str, group: int) -> Worker:
        """The latest worker of a group on a node."""
        return [worker for worker in self.workers if (worker.node, worker.group) == (node, group)][-1]

    def kill_node(self, name: str) -> None:
        """Kill the gossip process and the workers of a node at once."""
        self.children[name].kill()
        for worker in self.workers:
            if worker.node == name and worker.process.poll() is None:
                worker.kill()

    def worker(self, node: str, group: int) -> Worker:
        """An attached worker."""
        worker = Worker(self, node, group)
        self.workers.append(worker)
        worker.attach()
        return worker

    def ask(self, node: str, command: str, **arguments: Any) -> AdminReply:
        """The answer of a node to an administrator's request."""
        self._count += 1
        asked = self.peer(node, b"cli:%d" % self._count)
        asked.say(AdminRequest(self._count, command, arguments))
        reply = asked.hear(AdminReply)
        asked.socket.close()
        assert isinstance(reply, AdminReply)
        return reply

    def peer(self, node: str, identity: bytes) -> Peer:
        """A connection to a node's local socket."""
        peer = Peer(self, node, identity)
        self._closing.append(peer.socket)
        return peer

    def status(self, node: str) -> Any:
        """A node's status."""
        reply = self.ask(node, "status")
        assert not reply.error
        alert_coverage.observe(reply.result)
        return reply.result

    def status_when(self, node: str, wanted: Callable[[Any], bool]) -> Any:
        """Wait until the status of a node fulfils a condition."""
        until = time.monotonic() + DEADLINE_S
        while not wanted(status := self.status(node)):
            assert time.monotonic() < until, f"{node} came to {status}"
            time.sleep(0.02)
        return status

    def state_when(self, node: str, about: str, state: str) -> None:
        """Wait until a node sees another one in this state, such as "dead"."""
        row = {"name": about, "state": state}
        self.status_when(node, lambda status: any(row.items() <= each.items() for each in status["nodes"]))

    def states(self, node: str) -> dict[str, str]:
        """The states of all nodes as one node sees them."""
        return {row["name"]: row["state"] for row in self.status(node)["nodes"]}

    def routes_when(self, node: str, wanted: Callable[[Table], bool]) -> Table:
        """Receive published routes until the table fulfils a condition."""
        socket = sockets.subscriber(self.context, self.locations.publish_endpoint(node), [b"routes"])
        asked = self.peer(node, b"cli:routes")
        asked.say(GetRoutes("test"))
        latest = asked.hear(Routes)
        table: Table = {}
        until = time.monotonic() + DEADLINE_S
        try:
            while True:
                table |= {
                    entry.group: entry for entry in latest.entries
                }  # only changed entries are published
                if wanted(table):
                    return table
                frames = _received(socket, until - time.monotonic())
                assert frames, f"{node} came to {table}"
                latest = decode(frames[1])
        finally:
            socket.close()
            asked.socket.close()

    def close(self) -> None:
        """End all processes and sockets, and delete the folders."""
        self._heart.stop()
        for worker in self.workers:
            worker.close()
        for each in self._closing:
            each.close()
        self.context.destroy(linger=0)
        shutil.rmtree(self.folder)


@contextmanager
def cluster(nodes: int = 3, groups: int = 3, hosts: Mapping[str, str] | None = None) -> Iterator[Cluster]:
    """A cluster that is removed at the end."""
    created = Cluster(nodes, groups, hosts)
    try:
        yield created
    finally:
        created.close()
