"""Measures the worker's own code per request, without sockets, disks and other processes.

    .venv/bin/python scripts/bench/worker_path.py [--repeat 500] [TREE...]

Prints the µs for each request, from the message of a gateway to the one with the replies. `alone` and `in a
batch` of 50 are the least of many repetitions. `cold` is the median after other memory was read, so that the
processor's caches are as a worker finds them when it wakes up.

Several source trees take turns, each in a process of its own, and are compared with the first one.
"""

from __future__ import annotations

import argparse
import gc
import json
import sys
import tempfile
import time
from itertools import count
from pathlib import Path
from statistics import median
from typing import Any

from trees import THIS_TREE, source_tree, start_workers, take_turn

from connserver import Context, Object, Plugin
from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import OpenStream, RequestKind, Requests
from connserver.protocol.model import pack
from tests.support.primary import GRANT, PrimaryHarness

CLIENTS = 50
TURN_REPEATS = 10
CACHE = bytearray(24 << 20)
CALLS = {
    "ping": {"msg": "ping", "text": "x" * 60},
    "room.send to 50 members": {"msg": "room.send", "room": "lobby", "text": "x" * 60},
    "a method that reads": {"msg": "bench.add", "gold": 0},
    "a method that stores": {"msg": "bench.add", "gold": 1},
}

plugin = Plugin("bench", version="1")


@plugin.kind("player")
class Player(Object):
    gold: int = 0


@plugin.method("bench.add")
def add(ctx: Context, me: Player, gold: int) -> dict[str, int]:
    me.gold += gold
    return {"gold": me.gold}


class Bench:
    """A primary with CLIENTS sessions in one room."""

    def __init__(self, folder: Path) -> None:
        self._harness = PrimaryHarness(folder, plugin=plugin)
        self._numbers, self._sequences = count(1), count(1)
        self._sent: list[bytes] = []
        self._harness.worker._streams._send = lambda identity, data: self._sent.append(data)
        self._harness.worker.receive(b"gw", OpenStream("gw-n1-0", 70, GRANT, 0))
        connections = list(range(1, CLIENTS + 1))
        logins = [pack({"user": f"u{one}", "next": "digest"}) for one in connections]
        self._send(RequestKind.LOGIN, logins)
        self._send(RequestKind.CALL, [pack({"msg": "room.join", "room": "lobby"})] * CLIENTS)

    def _send(self, kind: RequestKind, bodies: list[bytes]) -> float:
        """Let the worker execute one request of each client, commit and reply; returns the µs that took."""
        harness, size = self._harness, len(bodies)
        number = next(self._numbers)
        sequences = [next(self._sequences) for _ in bodies]
        data = encode(
            Requests(GRANT, number, 1 << 40, list(range(1, size + 1)), [int(kind)] * size, sequences, bodies)
        )
        began = time.thread_time_ns()
        harness.worker.receive(b"gw", decode(data))
        harness.loop.run()
        if not harness.worker.queue.all_committed:
            harness.worker.committed(harness.worker.queue.head)
        if harness.log.barriers:
            harness.worker.barrier_passed(harness.log.barriers[-1])
        took = time.thread_time_ns() - began
        harness.loop.run()
        assert self._sent, "no outputs"
        self._sent.clear()
        harness.log.submits.clear()
        return took / 1000

    def measure(self, call: dict[str, Any], repeat: int) -> tuple[float, float, float]:
        """µs for a request alone, in a batch, and alone with cold caches."""
        body, cold = pack(call), []
        alone = min(self._send(RequestKind.CALL, [body]) for _ in range(repeat))
        batch = min(self._send(RequestKind.CALL, [body] * CLIENTS) for _ in range(repeat // 10)) / CLIENTS
        for _ in range(repeat // 2):
            bytes(CACHE)
            cold.append(self._send(RequestKind.CALL, [body]))
        return alone, batch, median(cold)


def serve() -> None:
    """Measure one turn of the call that each line of input names."""
    with tempfile.TemporaryDirectory() as name:
        bench = Bench(Path(name))
        gc.freeze()
        for title in sys.stdin:
            print(json.dumps(bench.measure(CALLS[title.strip()], TURN_REPEATS)), flush=True)


def compare(trees: list[Path], repeat: int) -> None:
    """Print a line for each call and tree."""
    workers = start_workers(trees)
    for title in CALLS:
        turns = [[take_turn(each, title) for each in workers] for _ in range(max(1, repeat // TURN_REPEATS))]
        for at, tree in enumerate(trees):
            alone, batch, cold = zip(*(turn[at] for turn in turns), strict=True)
            times = (
                f"alone {min(alone):4.0f} µs, in a batch {min(batch):3.0f} µs, cold {median(cold):4.0f} µs"
            )
            ratios = (f"{median(turn[at][n] / turn[0][n] for turn in turns):.3f} ×" for n in range(3))
            print(f"{title:24} {times}" + (f"; {tree}: {', '.join(ratios)}" if len(trees) > 1 else ""))
    for worker in workers:
        worker.communicate()


def main() -> None:
    """Compare the trees, or measure one of them."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("trees", nargs="*", type=source_tree, metavar="TREE", default=[THIS_TREE])
    parser.add_argument("--repeat", type=int, default=500)
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        serve()
    else:
        compare(options.trees, options.repeat)


if __name__ == "__main__":
    main()
