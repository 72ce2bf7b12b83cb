"""Measures a primary's own code for the game of `cs-cluster new`, without sockets, disks and other processes.

    .venv/bin/python scripts/bench/match_path.py [--ticks 200] [--processes 3] [TREE...]

100 rooms of four players, on three gateways, steer as in scripts/bench/matches. Prints the µs of CPU time per
room and tick: four inputs, the tick, its update, and its share of the gems, snapshots and commits.

Several source trees take turns at every tick, and are compared with the first one. Each runs its own
template in several processes, because the memory layout of a process changes its speed by about 1 %.

Trees with the same `state` digest have played the same matches. With the same `output` digest, they have also
sent and stored the same bytes, which releases that name their rooms differently do not.
"""

from __future__ import annotations

import argparse
import gc
import hashlib
import json
import sys
import tempfile
import time
from itertools import count
from math import cos, sin
from pathlib import Path
from random import Random, sample
from statistics import mean
from types import ModuleType, SimpleNamespace
from typing import Any

from trees import THIS_TREE, source_tree, start_workers, take_turn

import connserver
from connserver import Plugin
from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import OpenStream, Outputs, RequestKind, Requests
from connserver.protocol.model import pack
from tests.support.primary import GRANT, PrimaryHarness

ROOMS = 100
SEATS = 4
GATEWAYS = 3
TICK_S = 0.05
INPUT_LEAD_S = 0.004
"""How long before a tick the gateways forward its inputs."""
WARM_UP_TICKS = 40


def load_template() -> Plugin:
    """Return the tree's gems game, with endless matches and the same gems in every release."""
    file = Path(connserver.__file__).parent / "devtools/scaffold/gems/main.py.template"
    game = sys.modules["main"] = ModuleType("main")
    source = file.read_text(encoding="utf-8").replace("GAME_NAME", "game")
    exec(compile(source, file, "exec", dont_inherit=True), vars(game))
    somewhere = game.somewhere
    seeded: dict[int, SimpleNamespace] = {}  # a stand-in for `ctx` in each room

    def seeded_somewhere(ctx: Any) -> object:
        somewhere(ctx)  # the cost of `ctx.random` counts, but releases draw different numbers from it
        if ctx.me not in seeded:
            seeded[ctx.me] = SimpleNamespace(random=Random(len(seeded)))
        return somewhere(seeded[ctx.me])

    vars(game).update(SECONDS=1_000_000, somewhere=seeded_somewhere)
    plugin: Plugin = game.plugin
    return plugin


class Bench:
    """A primary with ROOMS running matches. A player's number is also that of its connection."""

    def __init__(self, folder: Path) -> None:
        self._outputs = hashlib.sha256()
        self._harness = harness = PrimaryHarness(folder, plugin=load_template())
        harness.has_lease = True
        harness.group.dispatcher.clock = float  # a C function like the real clock, but always 0
        self._sent: list[tuple[bytes, bytes]] = []
        harness.worker._streams._send = lambda identity, data: self._sent.append((identity, data))
        self._batch_numbers = [count(1) for _ in range(GATEWAYS)]
        self._acked = [0] * GATEWAYS
        self._sequences = count(1)
        self._input_numbers = count(1)
        for gateway in range(GATEWAYS):
            harness.worker.receive(b"%d" % gateway, OpenStream(f"gw-n{gateway}-0", 70 + gateway, GRANT, 0))
        for player in range(1, ROOMS * SEATS + 1):
            self._request(player, RequestKind.LOGIN, pack({"user": f"player{player}", "next": "digest"}))
            self._request(player, RequestKind.CALL, pack({"msg": "room.join", "room": "match", "id": 1}))
        rooms = harness.group.rooms.with_objects()
        self._rooms = {player: room.name for room in rooms for _, player in room.by_binding}
        assert len(rooms) == ROOMS and len(self._rooms) == ROOMS * SEATS
        harness.loop.run(-(harness.loop.now + INPUT_LEAD_S) % TICK_S)

    def _batch(self, gateway: int, kind: RequestKind, bodies: dict[int, bytes]) -> bytes:
        """Return a gateway's message with one request of each of these players."""
        number = next(self._batch_numbers[gateway])
        sequences = [0 if kind == RequestKind.INPUT else next(self._sequences) for _ in bodies]
        kinds = [int(kind)] * len(bodies)
        acked = self._acked[gateway]
        return encode(Requests(GRANT, number, acked, list(bodies), kinds, sequences, list(bodies.values())))

    def _request(self, player: int, kind: RequestKind, body: bytes) -> None:
        gateway = player % GATEWAYS
        self._harness.worker.receive(b"%d" % gateway, decode(self._batch(gateway, kind, {player: body})))
        self._advance(0.0)
        self._take_outputs()

    def _advance(self, seconds: float) -> None:
        """Let time pass, and commit what has run."""
        worker = self._harness.worker
        self._harness.loop.run(seconds)
        while not worker.queue.all_committed:
            worker.committed(worker.queue.head)
            self._harness.loop.run()

    def _take_outputs(self) -> None:
        """Acknowledge the outputs, and add them and the stored images to their digest."""
        for identity, data in self._sent:
            if isinstance(message := decode(data), Outputs):
                self._acked[int(identity)] = message.number
                self._outputs.update(repr((message.targets, message.kinds, message.bodies)).encode())
        for entry in self._harness.log.entries:
            self._outputs.update(repr(sorted((image.oid, image.data) for image in entry.images)).encode())
        self._sent.clear()
        self._harness.log.submits.clear()

    def _inputs(self) -> list[bytes]:
        """Return each gateway's message with the next input of its players."""
        number = next(self._input_numbers)
        frames: list[dict[int, bytes]] = [{} for _ in range(GATEWAYS)]
        for player, room in sorted(self._rooms.items()):
            angle = self._harness.loop.now + player
            goal = {"x": 50 + 40 * sin(angle), "y": 50 + 40 * cos(angle * 0.8)}
            frame = json.dumps([room, number, "match.go", goal], separators=(",", ":"))
            frames[player % GATEWAYS][player] = frame.encode()
        return [self._batch(gateway, RequestKind.INPUT, bodies) for gateway, bodies in enumerate(frames)]

    def tick(self) -> float:
        """Run one tick of all rooms with its inputs, and return the µs per room."""
        batches = self._inputs()
        began = time.thread_time_ns()
        for gateway, data in enumerate(batches):
            self._harness.worker.receive(b"%d" % gateway, decode(data))
        self._advance(0.01)
        self._advance(TICK_S - 0.01)
        took = time.thread_time_ns() - began
        self._take_outputs()
        return took / 1000 / ROOMS

    def digests(self) -> str:
        """Describe the state of all matches, and all outputs so far."""
        group = self._harness.group
        assert not group.dispatcher.failing(), "a handler has failed, so the times are wrong"
        states = sorted(repr(vars(group.store.live(room.object))) for room in group.rooms.with_objects())
        state = hashlib.sha256(repr(states).encode())
        return f"state {state.hexdigest()[:10]}, output {self._outputs.hexdigest()[:10]}"


def serve() -> None:
    """Run one tick for each line of input, and print its time. Finally print the digests."""
    with tempfile.TemporaryDirectory() as name:
        bench = Bench(Path(name))
        gc.freeze()
        gc.set_threshold(50_000, 20, 100)  # as in a worker
        for _ in sys.stdin:
            print(bench.tick(), flush=True)
        print(bench.digests())


def compare(trees: list[Path], ticks: int, processes: int) -> None:
    """Print a line for each tree."""
    workers = start_workers(trees * processes)
    times: list[list[float]] = [[] for _ in trees]
    for tick in range(WARM_UP_TICKS + ticks):
        # In random order, because a process inherits the caches of the one before it.
        for index in sample(range(len(workers)), len(workers)):
            took = take_turn(workers[index])
            if tick >= WARM_UP_TICKS:
                times[index % len(trees)].append(took)
    digests = [worker.communicate()[0].decode().strip() for worker in workers]
    for at, tree in enumerate(trees):
        print(f"{tree}: {mean(times[at]):.1f} µs ({mean(times[at]) / mean(times[0]):.3f} ×); {digests[at]}")


def main() -> None:
    """Compare the trees, or measure one of them."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("trees", nargs="*", type=source_tree, metavar="TREE", default=[THIS_TREE])
    parser.add_argument("--ticks", type=int, default=200)
    parser.add_argument("--processes", type=int, default=3, help="for each tree")
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        serve()
    else:
        compare(options.trees, options.ticks, options.processes)


if __name__ == "__main__":
    main()
