"""The game of scripts/bench/world without sockets or a real clock: primaries, one backup each, and players.

It runs on any source tree since 0.4.0. With equal behavior, two trees send the same bytes.
"""

from __future__ import annotations

import sys
import time
import zlib
from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any, TypeVar

from any_release import (
    Deadline,
    Dispatcher,
    Group,
    PluginTable,
    Quarantine,
    Suspects,
    Turn,
    assemble,
    load_plugin,
)
from msgspec.structs import replace
from realm.bots import INPUT_PERIOD_S, STEP_TILES, read_frame
from realm.terrain import write_plugin

from connserver.cluster.activity_page import ActivityWriter
from connserver.cluster.codec import encode
from connserver.cluster.messages import Deliver, Image, OutboxBatch, OutputKind, RequestKind, Requests
from connserver.protocol.ids import Groups, even_groups, named_id
from connserver.protocol.model import pack
from connserver.protocol.routes import Route
from partition.archive.machine import ArchiveMachine
from partition.objects.store import Store
from partition.serving.backup import Backup
from partition.serving.entry_encoding import EntryEncoder
from partition.serving.intake import Intake

try:
    from any_release import NO_HOST, Observer
except ImportError:  # in earlier trees, the quarantine attaches itself to a loaded group
    NO_HOST = None

T = TypeVar("T")

STEP_S = 0.05
"""Gateways forward inputs this often."""
GATEWAYS = (1, 2, 3)
ACTIONS_PER_BUILD, BUILD_TILES = 4, 3
JOINS_PER_STEP = 100


class Archive:
    """Buffers images as a backup's archiver does."""

    LAG_OPS = 20

    def __init__(self) -> None:
        self._machine = ArchiveMachine(era=0, view=0, archived_op=0, interval_ms=200)

    def add(self, op: int, images: list[Image], causes: object = None) -> None:
        """Take the images of an entry."""
        self._machine.add(op, images, 0.0)
        if op % self.LAG_OPS == 0:
            self._machine.archived_by_primary(op - self.LAG_OPS)


class Replicas:
    """A group's primary, with its crash guards, and one of its backups."""

    def __init__(
        self,
        number: int,
        groups: Groups,
        plugins: PluginTable,
        folder: Path,
        clock: Callable[[], float],
        *,
        has_time_slices: bool = False,
    ) -> None:
        store, page, secrets = Store(), ActivityWriter(folder / f"page{number}"), Random(number)
        stopwatch = clock if has_time_slices else lambda: 0.0
        host = {}
        options: dict[str, Any] = {"clock": clock} if has_time_slices else {}
        if NO_HOST is not None:
            quarantine = Quarantine(lambda: group, page, Suspects(store), str, clock())
            host = {"host": replace(NO_HOST, crash_guard=quarantine, stopwatch=stopwatch)}
            options["observer"] = Observer(hang_guard=quarantine)
        group = self.group = Group(
            group=number,
            groups=groups,
            store=store,
            dispatcher=Dispatcher(
                store, plugins, random=Random(number), on_incident=lambda _, t: sys.exit(t), **options
            ),
            resume_window_s=120,
            secret=lambda: secrets.randbytes(16).hex(),
            background=lambda *_: None,
            **host,
        )
        group.set_time(clock())
        group.load()
        if NO_HOST is None:
            quarantine = Quarantine(group, page, Suspects(store), str)
        self.intake = Intake(group, page, quarantine, Deadline(9, bool), clock, stopwatch=stopwatch)
        group.input_runs.budgets.charge = lambda *_: None  # or a busy machine would drop inputs
        for gateway in GATEWAYS:
            group.gateway_connected(gateway)
        group.room_services.downtime.resume()
        self.backup = Backup(Store(), 0, 0, 0, Archive())
        self.op = 0
        self._encoder, self._archive = EntryEncoder(), Archive()

    @property
    def has_queued(self) -> bool:
        """Whether requests wait for `run_queued`. Trees up to 0.7.0 lack `has_work`."""
        return bool(getattr(self.intake.queue, "has_work", self.intake.queue.ready))

    def forget_images(self) -> None:
        """Log each object's next image whole, because a benchmark has replaced images in the stores."""
        self._encoder = EntryEncoder()

    def end_turn(self) -> tuple[Turn, bytes]:
        """Return the turn and its encoded entry, if it has one."""
        turn = self.group.end_turn()
        for batch in turn.outputs:
            encode(batch)
        if turn.entry is None:
            return turn, b""
        self.op += 1
        self._archive.add(self.op, turn.entry.images)
        return turn, self._encoder.encode(turn.entry)


@dataclass(slots=True)
class Client:
    """One player. `pending` has the numbers and calls of its unacknowledged inputs."""

    connection: int
    zone: str = ""
    group: int = 0
    epoch: int = 0
    inputs: int = 0
    actions: int = 0
    wall: tuple[float, float] | None = None
    route: list[int] = field(default_factory=list)
    pending: deque[tuple[int, bytes]] = field(default_factory=deque)


class OfflineWorld:
    """`totals` has the milliseconds of CPU time of each stage, and counts of the work done."""

    HAS_TIME_SLICES = False

    def __init__(
        self,
        folder: Path,
        tiles: int,
        players: int,
        groups: int,
        has_monsters: bool = True,
        builds: bool = False,
    ) -> None:
        write_plugin(folder / "plugin", tiles, has_monsters)
        self._builds = builds
        if builds:
            (folder / "plugin" / "editable").touch()
        plugins = assemble([load_plugin(folder / "plugin")])
        self.totals: defaultdict[str, float] = defaultdict(float)
        self.digest = 0
        self._game = sys.modules[plugins.worlds["realm"].avatar.cls.__module__]
        self._tiles, self._players, self._groups = tiles, players, even_groups(groups)
        self._steps = 0
        self._random = Random(1)
        self._clients: list[Client] = []
        self._queued: defaultdict[tuple[int, int], list[tuple[int, int, int, bytes]]] = defaultdict(list)
        self.replicas = [
            Replicas(each, self._groups, plugins, folder, self.now, has_time_slices=self.HAS_TIME_SLICES)
            for each in range(groups)
        ]

    def now(self) -> float:
        """Return the simulated Unix time."""
        return 1.8e9 + self._steps * STEP_S

    def step(self) -> None:
        """Let STEP_S pass."""
        self._steps += 1
        for _ in range(min(JOINS_PER_STEP, self._players - len(self._clients))):
            self._join()
        period = round(INPUT_PERIOD_S / STEP_S)
        for client in self._clients[self._steps % period :: period]:
            if client.zone:
                self._act(client)
        self.totals["handlers"] -= sum(each.group.dispatcher.runs for each in self.replicas)
        self._work()
        self.totals["handlers"] += sum(each.group.dispatcher.runs for each in self.replicas)
        self.totals["thoughts"] += self._game.in_this_worker.pop("think_calls", 0)

    def _work(self) -> None:
        """Run the workers for one step."""
        for group, gateway in sorted(self._queued):
            rows = sorted(self._queued.pop((group, gateway)), key=lambda row: row[0])
            requests = Requests(0, 0, 0, *map(list, zip(*rows, strict=True)))
            self._run_slices("inputs", self.replicas[group].intake.requests(gateway, requests, bool))
            self._commit(self.replicas[group])
        for each in self.replicas:
            self.timed("ticks", each.intake.tick)
        while sum(map(self._commit, self.replicas)):
            pass

    def timed(self, stage: str, work: Callable[..., T], *arguments: Any) -> T:
        """Run a worker's code."""
        began = time.thread_time()
        result = work(*arguments)
        self.totals[stage] += (time.thread_time() - began) * 1000
        return result

    def _run_slices(self, stage: str, run_slice: Callable[[], bool]) -> None:
        while not self.timed(stage, run_slice):
            pass

    def _commit(self, replicas: Replicas) -> bool:
        """End a turn and deliver all of it. Returns whether it had anything."""
        turn, entry = self.timed("commits", replicas.end_turn)
        if entry:
            self.timed("backup", replicas.backup.deliver, Deliver(0, 0, replicas.op, [entry]))
            self.totals["log kB"] += len(entry) / 1000
        for batch in turn.outputs:
            for connections, kind, body in zip(batch.targets, batch.kinds, batch.bodies, strict=True):
                for connection in connections if kind == OutputKind.FRAME else ():
                    self._on_frame(self._clients[connection - 1], body)
        source = replicas.group.group
        for sender, upto in turn.confirmations:
            self.timed("peers", self.replicas[sender].group.outbox_acked, source, upto)
        for target, other in enumerate(self.replicas):
            if rows := [row[1:] for row in turn.outbox_messages if row[0] == target]:
                messages = OutboxBatch(0, 0, 0, source, *map(list, zip(*rows, strict=True)))
                self._run_slices("peers", other.intake.outbox_messages(messages, bool))
        return not turn.empty

    # --- players ---

    def _join(self) -> None:
        client = Client(len(self._clients) + 1)
        self._clients.append(client)
        user = f"player{client.connection}"
        client.group = self._groups.of(named_id("user", user))
        login = {"user": user, "roles": [], "encoding": 3, "message": {"msg": "login"}, "next": "secret"}
        self._request(client, RequestKind.LOGIN, 1, pack({**login, "address": "127.0.0.1"}))
        join = {"msg": "room.join", "room": "realm", "id": 2, **({"chunks": True} if self._builds else {})}
        self._request(client, RequestKind.CALL, 2, pack(join))

    def _act(self, client: Client) -> None:
        client.actions += 1
        if self._builds and (client.actions + client.connection // 50) % ACTIONS_PER_BUILD == 0:
            self._build(client)
        call = b'"realm.act",{}'
        if client.actions % 2:
            x, y = (
                self._random.uniform(max(0, at - STEP_TILES), min(self._tiles, at + STEP_TILES))
                for at in Route(client.route, b"").position(self.now())
            )
            call = b'"avatar.walk",{"x":%.2f,"y":%.2f}' % (x, y)
        self._send(client, call)

    def _build(self, client: Client) -> None:
        x, y = client.wall or (
            self._random.uniform(max(0, at - BUILD_TILES), min(self._tiles - 1, at + BUILD_TILES))
            for at in Route(client.route, b"").position(self.now())
        )
        client.wall = None if client.wall else (x, y)
        self._send(client, b'"realm.build",{"x":%d,"y":%d}' % (x, y))

    def _send(self, client: Client, call: bytes) -> None:
        client.inputs += 1
        client.pending.append((client.inputs, call))
        self._input(client, client.inputs, call)

    def _input(self, client: Client, number: int, call: bytes) -> None:
        self._request(client, RequestKind.INPUT, 0, b'["%b",%d,%b]' % (client.zone.encode(), number, call))

    def _request(self, client: Client, kind: RequestKind, sequence: int, body: bytes) -> None:
        gateway = GATEWAYS[client.connection % len(GATEWAYS)]
        self._queued[client.group, gateway].append((client.connection, int(kind), sequence, body))

    def _on_frame(self, client: Client, body: bytes) -> None:
        self.digest ^= zlib.crc32(body, client.connection)
        self.totals["frames"] += 1
        self.totals["frame kB"] += len(body) / 1000
        frame = read_frame(body)
        if frame.epoch < client.epoch if frame.all else frame.room != client.zone:
            return
        while client.pending and client.pending[0][0] <= frame.ack:
            client.pending.popleft()
            self.totals["acknowledged"] += 1
        if frame.all:
            client.zone, client.epoch = frame.room, frame.epoch
            client.group = self._groups.of(named_id("room", frame.room))
            for number, call in client.pending:
                self._input(client, number, call)
        if frame.set is not None and frame.set.self is not None:
            client.route = frame.set.self[1]
