"""Measures the worker's own code per request, without sockets, disks and other processes.

    python scripts/bench/worker_path.py [--repeat 500]

Prints the µs for each request, from the message of a gateway to the one with the replies. `alone` and `in a
batch` of 50 are the least of many repetitions. `cold` is the median after other memory was read, so that the
processor's caches are as a worker finds them when it wakes up.
"""

from __future__ import annotations

import argparse
import gc
import sys
import tempfile
import time
from itertools import count
from pathlib import Path
from statistics import median
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import OpenStream, RequestKind, Requests
from connserver.protocol.model import pack
from tests.support.primary import GRANT, PrimaryHarness

CLIENTS = 50
CACHE = bytearray(24 << 20)
CALLS = {
    "ping": {"msg": "ping", "text": "x" * 60},
    "room.send to 50 members": {"msg": "room.send", "room": "lobby", "text": "x" * 60},
}


class Bench:
    """A primary with CLIENTS sessions in one room."""

    def __init__(self, folder: Path) -> None:
        self._harness = PrimaryHarness(folder)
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


def main() -> None:
    """Print a line for each call."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--repeat", type=int, default=500)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        bench = Bench(Path(name))
        gc.freeze()
        for title, call in CALLS.items():
            alone, batch, cold = bench.measure(call, options.repeat)
            print(f"{title:24} alone {alone:4.0f} µs, in a batch {batch:3.0f} µs, cold {cold:4.0f} µs")


if __name__ == "__main__":
    main()
