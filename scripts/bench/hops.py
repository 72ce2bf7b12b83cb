#!/usr/bin/env python3
"""Compares ZeroMQ with a pipe: round trips of a message between two processes on this machine.

    .venv/bin/python scripts/bench/hops.py [--rate 500] [--rounds 3000]

Prints the latency, and the CPU time of both processes per round trip.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import os
import shutil
import tempfile
import time
from collections.abc import Callable
from typing import Any

from connserver.transport import sockets
from connserver.transport.driver import Port, new_loop
from connserver.transport.pipes import Pipe, PipeServer

PAYLOAD = bytes(200)
NAME = b"client"

Send = Callable[[bytes], object]


def zeromq_echo(loop: asyncio.AbstractEventLoop, path: str) -> None:
    """Echo all messages through a ROUTER."""
    router = sockets.router(sockets.context())
    sockets.bind(router, f"ipc://{path}")
    port = Port(loop, router, lambda frames: port.send(frames) and None)


def zeromq_client(loop: asyncio.AbstractEventLoop, path: str, received: Callable[[], None]) -> Send:
    """Connect a DEALER."""
    dealer = sockets.dealer(sockets.context(), NAME, f"ipc://{path}")
    port = Port(loop, dealer, lambda frames: received())
    return lambda payload: port.send([payload])


def pipe_echo(loop: asyncio.AbstractEventLoop, path: str) -> None:
    """Echo all messages through a pipe."""
    server = PipeServer(loop, path, lambda name, payload: server.send(name, payload) and None)


def pipe_client(loop: asyncio.AbstractEventLoop, path: str, received: Callable[[], None]) -> Send:
    """Connect to the pipe."""
    return Pipe(loop, path, NAME, lambda payload: received(), lambda: None).send


def echo(serve: Callable[..., None], path: str, orders: Any) -> None:
    """Run the other process: echo until it is stopped, then report its CPU time."""
    loop = new_loop()
    asyncio.set_event_loop(loop)
    serve(loop, path)
    loop.add_reader(orders.fileno(), loop.stop)
    loop.run_forever()
    orders.send(time.process_time())
    orders.close()


async def round_trips(connect: Callable[..., Send], path: str, rounds: int, rate: float) -> list[float]:
    """The sorted durations of round trips, in seconds."""
    back = asyncio.Event()
    send = connect(asyncio.get_running_loop(), path, back.set)
    while send(PAYLOAD) is not sockets.SendResult.YES:
        await asyncio.sleep(0.01)
    await back.wait()
    took = []
    for _ in range(rounds):
        await asyncio.sleep(1 / rate)
        back.clear()
        began = time.perf_counter()
        send(PAYLOAD)
        await back.wait()
        took.append(time.perf_counter() - began)
    return sorted(took)


def measure(name: str, serve: Callable[..., None], connect: Callable[..., Send], given: Any) -> None:
    """Measure one transport and print a line."""
    folder = tempfile.mkdtemp(prefix="cs-hops-")
    here, there = multiprocessing.Pipe()
    path = f"{folder}/s"
    other = multiprocessing.get_context("fork").Process(target=echo, args=(serve, path, there), daemon=True)
    other.start()
    try:
        loop = new_loop()
        asyncio.set_event_loop(loop)
        before = time.process_time()
        took = loop.run_until_complete(round_trips(connect, path, given.rounds, given.rate))
        cpu = time.process_time() - before
        here.send("end")
        cpu += here.recv()
    finally:
        other.join(10)
        shutil.rmtree(folder, ignore_errors=True)
    p50, p99 = (1e6 * took[int(len(took) * share)] for share in (0.5, 0.99))
    print(
        f"{name:8} p50 {p50:6.0f} µs   p99 {p99:6.0f} µs   {1e6 * cpu / given.rounds:6.0f} µs CPU per round"
    )


def main() -> None:
    """Measure both transports, twice."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rate", type=float, default=500)
    parser.add_argument("--rounds", type=int, default=3_000)
    given = parser.parse_args()
    for _ in range(2):
        measure("ZeroMQ", zeromq_echo, zeromq_client, given)
        measure("pipe", pipe_echo, pipe_client, given)


if __name__ == "__main__":
    main()
    os._exit(0)  # ZeroMQ would wait for its sockets
