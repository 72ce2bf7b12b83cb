"""The clients with which `scripts/bench/table` loads etcd and NATS JetStream. Needs grpcio and nats-py.

    python scripts/bench/store_clients.py etcd PORTS CLIENTS PER_SECOND SECONDS BYTES

PORTS are those of the three servers, with commas. Each client has its own connection to the leader, which
costs the servers least, and changes its own key or subject. Changes are due at fixed times, whatever the
answers do; if PER_SECOND is 0, each client sends its next change when the last one is answered. Prints a line
of JSON after the first second, which is not counted, and one in the end: the latencies in microseconds of all
changes that were answered since the line before.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
import urllib.request
from collections.abc import Awaitable, Callable

WARM_UP_S = 1.0
AGAIN_S = 0.2
HOST = "127.0.0.1"
STREAM = "changes"
Change = Callable[[bytes], Awaitable[object]]


async def etcd_leader(ports: list[int]) -> int:
    """The port of the leader."""
    while True:
        for port in ports:
            request = urllib.request.Request(f"http://{HOST}:{port}/v3/maintenance/status", b"{}")
            try:
                with urllib.request.urlopen(request, timeout=1) as answer:
                    status = json.load(answer)
            except OSError:
                continue  # it is not ready yet
            if status.get("leader") == status["header"]["member_id"]:
                return port
        await asyncio.sleep(AGAIN_S)


async def nats_leader(ports: list[int]) -> int:
    """Create the stream, with three replicas; returns the port of its leader."""
    import nats

    while True:
        try:
            client = await nats.connect(f"nats://{HOST}:{ports[0]}", allow_reconnect=False)
            async with client:
                stream = client.jetstream()
                await stream.add_stream(name=STREAM, subjects=[f"{STREAM}.*"], num_replicas=len(ports))
                info = await stream.stream_info(STREAM)
                if info.cluster is not None and info.cluster.leader:
                    return ports[int(info.cluster.leader.removeprefix("n"))]
        except OSError, nats.errors.Error:
            pass  # the servers are not ready yet
        await asyncio.sleep(AGAIN_S)


async def etcd_client(port: int, number: int) -> Change:
    """A connection to etcd; the function changes its key."""
    import grpc

    options = [("grpc.use_local_subchannel_pool", 1)]  # else all would share one connection
    put = grpc.aio.insecure_channel(f"{HOST}:{port}", options=options).unary_unary("/etcdserverpb.KV/Put")
    key = b"client-%d" % number
    head = b"\x0a" + bytes((len(key),)) + key + b"\x12"  # PutRequest: field 1 is the key, field 2 the value

    def change(value: bytes) -> Awaitable[object]:
        return put(head + bytes((len(value) & 0x7F | 0x80, len(value) >> 7)) + value)  # type: ignore[no-any-return]

    return change


async def nats_client(port: int, number: int) -> Change:
    """A connection to NATS; the function publishes to its subject and waits until that is stored."""
    import nats

    stream = (await nats.connect(f"nats://{HOST}:{port}")).jetstream()
    return lambda value: stream.publish(f"{STREAM}.{number}", value)


async def load(name: str, ports: list[int], clients: int, rate: float, seconds: float, size: int) -> None:
    """Write at a fixed rate (0: as fast as possible), and print the latencies."""
    leader, connect = (etcd_leader, etcd_client) if name == "etcd" else (nats_leader, nats_client)
    port = await leader(ports)
    changes = [await connect(port, number) for number in range(clients)]
    for change in changes:
        await change(bytes(size))
    latencies: list[int] = []
    under_way: set[asyncio.Task[None]] = set()

    async def one(change: Change, due: float) -> None:
        await change(bytes(size))
        latencies.append(int((time.monotonic() - due) * 1e6))

    def report() -> None:
        print(json.dumps(latencies), flush=True)
        latencies.clear()

    async def repeat(change: Change) -> None:
        while is_running:
            await one(change, time.monotonic())

    if not rate:
        is_running = True
        loops = [asyncio.create_task(repeat(change)) for change in changes]
        for duration_s in (WARM_UP_S, seconds):
            await asyncio.sleep(duration_s)
            report()
        is_running = False
        await asyncio.gather(*loops)
        return
    start = time.monotonic()
    for number in range(int((WARM_UP_S + seconds) * rate)):
        due = start + number / rate
        if due > time.monotonic():
            await asyncio.sleep(due - time.monotonic())
        if number == int(WARM_UP_S * rate):
            report()
        task = asyncio.create_task(one(changes[number % clients], due))
        under_way.add(task)
        task.add_done_callback(under_way.discard)
    report()
    await asyncio.gather(*under_way)


if __name__ == "__main__":
    server, all_ports, *numbers = sys.argv[1:]
    count, per_s, duration, length = map(float, numbers)
    asyncio.run(load(server, list(map(int, all_ports.split(","))), int(count), per_s, duration, int(length)))
