#!/usr/bin/env python3
"""Measures the CPU time per message that encryption between machines costs, summed over both ends.

    .venv/bin/python scripts/bench/encryption.py [--messages 20000]

Sends messages over TCP on this machine, 50 at a time, with and without a secret.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from pathlib import Path

from connserver.admin.cluster_secret import create_secret_file
from connserver.transport import sockets
from connserver.transport.security import Keyring
from connserver.transport.sockets import SendResult, Socket

BURST = 50
RUNS = 7
"""The minimum of this many runs is printed, because other load can only add to it."""
SIZES = {"100 B": 100, "10 KB": 10_000}


def connected(kind: str, keyring: Keyring | None) -> tuple[Socket, Socket]:
    """The sending and the receiving end of a new connection."""
    near, far = sockets.context(keyring), sockets.context(keyring)
    if kind == "PUB/SUB":
        source = sockets.publisher(far)
        target = sockets.subscriber(near, sockets.bind(source, "tcp://127.0.0.1:*"), [b""])
    else:
        target = sockets.router(far)
        source = sockets.dealer(near, b"me", sockets.bind(target, "tcp://127.0.0.1:*"))
    while sockets.send(source, [b"?"]) is not SendResult.YES or not target.poll(10):
        pass
    while target.poll(50):
        sockets.receive(target)
    return source, target


def microseconds(kind: str, size: int, keyring: Keyring | None, messages: int) -> float:
    """CPU time per message."""
    source, target = connected(kind, keyring)
    payload = bytes(size)
    began = time.process_time()
    for _ in range(messages // BURST):
        for _ in range(BURST):
            sockets.send(source, [payload])
        left = BURST
        while left:
            target.poll()
            while left and sockets.receive(target) is not None:
                left -= 1
    took = time.process_time() - began
    for socket in (source, target):
        socket.close()
        socket.context.term()
    return 1e6 * took / messages


def main() -> None:
    """Measure and print a line for each kind of socket and size."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--messages", type=int, default=20_000)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "cluster.secret"
        create_secret_file(file, ["s" * 43])
        keyring = Keyring(file)
        for kind in ("PUB/SUB", "ROUTER/DEALER"):
            for name, size in SIZES.items():
                runs = [
                    [microseconds(kind, size, ring, given.messages) for ring in (None, keyring)]
                    for _ in range(RUNS)
                ]
                plain, secret = map(min, zip(*runs, strict=True))
                print(f"{kind:14} {name:>6}   plain {plain:6.1f} µs   encrypted {secret:6.1f} µs")


if __name__ == "__main__":
    main()
