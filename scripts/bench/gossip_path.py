"""Measures the gossip processes' own code per stored change, without sockets, disks and other processes.

    python scripts/bench/gossip_path.py [--repeat 2000] [--bytes 300]

A worker submits one entry after the other. Each goes from its gossip process to the two others, which
acknowledge it, and back to the worker; the workers of the backups get it, too. Prints the µs in all three
processes together: medians, and how much of it is encoding and decoding.
"""

from __future__ import annotations

import argparse
import gc
import sys
import time
from collections import defaultdict, deque
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import Committed, Entry, Image, Submit
from gossip.consensus.protocol import Publish, SendTo
from gossip.wal.encoding import encode_record
from gossip.workers.entry_batches import EntryBatches
from gossip.workers.replication import SendToProcess
from tests.unit.gossip.mesh import Mesh, serving
from tests.unit.gossip.mesh_host import Host

GROUP = 0


class Bench:
    """Three gossip processes, connected in memory without delay."""

    def __init__(self, size: int) -> None:
        self._mesh: Mesh = serving()
        self._mesh.run(1.0)
        self._hosts = [self._mesh.hosts[name] for name in self._mesh.names]
        self._batches = {host.name: EntryBatches() for host in self._hosts}
        self._sent: deque[tuple[Host, bytes]] = deque()
        self._first = next(host for host in self._hosts if self._mesh.route("n1", GROUP).node == host.name)
        self._worker = self._mesh.worker(self._first.name, GROUP)
        self._payload = encode(Entry([Image(7, "player", 1, bytes(size))]))
        self._op = self._worker.head
        self._sequence = 0
        self.steps: dict[str, int] = defaultdict(int)
        """ns of each step of encoding or decoding."""

    def _code(self, step: str, function: Callable[..., Any], *arguments: Any) -> Any:
        began = time.perf_counter_ns()
        result = function(*arguments)
        self.steps[step] += time.perf_counter_ns() - began
        return result

    def change(self) -> float:
        """Commit one entry; returns the µs that took."""
        self._op += 1
        self._mesh.now += 0.001
        data = encode(Submit(GROUP, self._worker.grant, self._op, [self._payload]))
        self.committed = 0
        began = time.perf_counter_ns()
        message = self._code("read Submit", decode, data)
        self._first.log.receive(self._worker.identity, message, self._mesh.now)
        self._turn(self._first)
        while self._sent:
            host, bundle = self._sent.popleft()
            host.log.receive_peer(self._code("read bundle", host.decoder.decode, bundle), self._mesh.now)
            self._turn(host)
        took = time.perf_counter_ns() - began
        assert self.committed == self._op, "the entry is not committed"
        return took / 1000

    def _turn(self, host: Host) -> None:
        write = host.log.host.take_write()
        if write is not None:
            for record in write.records:
                self._sequence += 1
                self._code("write log record", encode_record, record, self._sequence)
            host.log.written(write.upto, self._mesh.now)
        log, batches = host.log, self._batches[host.name]
        for effect in log.drain(self._mesh.now):
            if isinstance(effect, SendToProcess):
                for each in batches.add(effect.identity, effect.message, self._mesh.now):
                    self._code(f"write {type(each).__name__}", encode, each)
                    if isinstance(each, Committed):
                        self.committed = each.op
            elif isinstance(effect, Publish):
                data = self._code("write bundle", host.encoder.encode, effect, log.host.generation)
                self._sent += [(other, data) for other in self._hosts if other is not host]
            elif isinstance(effect, SendTo):
                data = self._code("write bundle", host.encoder.encode, effect, log.host.generation)
                self._sent.append((self._mesh.hosts[effect.node], data))


def main() -> None:
    """Print the result."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--repeat", type=int, default=2000)
    parser.add_argument("--bytes", type=int, default=300, help="size of the changed object")
    options = parser.parse_args()
    bench = Bench(options.bytes)
    for _ in range(200):
        bench.change()
    gc.freeze()
    totals, steps = [], defaultdict(list)
    for _ in range(options.repeat):
        bench.steps.clear()
        totals.append(bench.change())
        for step, ns in bench.steps.items():
            steps[step].append(ns / 1000)
    found = {step: median(values) for step, values in steps.items() if len(values) > options.repeat // 2}
    print(f"{median(totals):.0f} µs per change, of which {sum(found.values()):.0f} µs encode and decode:")
    for step, took in sorted(found.items(), key=lambda item: -item[1]):
        print(f"  {step:20} {took:5.1f} µs")


if __name__ == "__main__":
    main()
