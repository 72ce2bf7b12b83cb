"""Measures the gateway's own code per message, without sockets: the lowest CPU time of many repetitions.

    python scripts/bench/gateway_path.py [--repeat 200]

The client's transport, the worker's socket and the event loop are fakes; everything between them is the real
code. So the results hardly depend on other load on the machine. The real cost is higher, by the kernel and
uvloop. `cold` is the median after other memory was read, so that the caches of the processor are as a gateway
finds them when it wakes up.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any, ClassVar

from connserver.cluster import route_feed
from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import OutputKind, Outputs, Requests, RouteEntry, StreamOpened
from connserver.config import Locations, Overrides, load_cluster
from connserver.protocol.ids import even_groups
from connserver.protocol.model import pack, unpack
from connserver.runtime.process import ProcessOptions
from connserver.telemetry import configure
from connserver.transport import channels, sockets
from connserver.transport.sockets import SendResult
from gateway import gossip_link
from gateway.connection.client_protocol import ClientProtocol
from gateway.server import Gateway

CLIENTS = 200
CACHE = bytearray(24 << 20)
REQUEST = b'{"msg":"echo","id":%d,"text":"' + b"x" * 60 + b'"}\n'


class Timer:
    """A scheduled call, which cannot be cancelled."""

    def cancel(self) -> None:
        pass


class Loop:
    """A fake event loop, which runs scheduled calls in `turn`."""

    def __init__(self) -> None:
        self.soon: deque[tuple[Callable[..., Any], tuple[Any, ...]]] = deque()

    def time(self) -> float:
        return time.monotonic()

    def call_soon(self, callback: Callable[..., Any], *arguments: Any) -> Any:
        self.soon.append((callback, arguments))
        return Timer()

    def call_later(self, delay: float, callback: Callable[..., Any], *arguments: Any) -> Any:
        return Timer()

    def call_at(self, when: float, callback: Callable[..., Any], *arguments: Any) -> Any:
        return self.call_later(when - self.time(), callback, *arguments)

    def turn(self) -> None:
        while self.soon:
            callback, arguments = self.soon.popleft()
            callback(*arguments)


class Transport:
    """A fake transport, which accepts everything."""

    def __init__(self) -> None:
        self.written = 0

    def write(self, data: bytes) -> None:
        self.written += 1

    def is_closing(self) -> bool:
        return False

    def get_extra_info(self, name: str) -> Any:
        return ("127.0.0.1", 1) if name == "peername" else None

    def set_write_buffer_limits(self, high: int) -> None:
        pass


class Port:
    """A fake port, which records what is sent. `on_message` is the gateway's callback."""

    made: ClassVar[list[Port]] = []

    def __init__(
        self, loop: Any, socket: Any, on_message: Callable[[list[bytes]], None], on_chunk: object = None
    ) -> None:
        self.on_message = on_message
        self.sent: list[bytes] = []
        Port.made.append(self)

    def send(self, frames: list[bytes]) -> SendResult:
        self.sent.append(frames[-1])
        return SendResult.YES

    def close(self) -> None:
        pass


class Bench:
    """A gateway with one group and CLIENTS logged-in clients."""

    def __init__(self, folder: Path) -> None:
        for module in (channels, route_feed, gossip_link):
            vars(module)["Port"] = Port
        vars(sockets)["dealer"] = lambda *arguments: None
        file = folder / "cluster.toml"
        file.write_text(
            '[cluster]\nname = "bench"\npartition_groups = 1\n[[nodes]]\nname = "n1"\n'
            'gateways = ["127.0.0.1:9"]\n[limits]\nmessages_per_s = 1000000\nbytes_per_s = 1000000000\n'
            "connections_per_address = 65536\nlogin_ms = 60000\n"
        )
        config = load_cluster(file, environ={}, flags=Overrides(state_dir=folder))
        configure(node="n1", name="gw", level="error")
        options = ProcessOptions(
            role="gateway",
            node="n1",
            name="gw",
            config=config,
            locations=Locations(config),
            listen="127.0.0.1:9",
        )
        loop: Any = Loop()
        self.loop = loop
        self.gateway = Gateway(loop, options)
        first, last = even_groups(1).partitions(0)
        route = RouteEntry(0, first, last, 1, 0, 1, "n1", "ipc://played", ["n1"], "ready", "")
        self.gateway._worker_links._routed([route])
        self.port = Port.made[-1]
        self.port.on_message([encode(StreamOpened(1))])
        self.port.sent.clear()
        self.number = 0
        self.clients: list[Any] = []
        for _ in range(CLIENTS):
            client = ClientProtocol(self.gateway)
            client.connection_made(Transport())  # type: ignore[arg-type]
            self.clients.append(client)
        for client in self.clients:
            client.data_received(REQUEST % 1)
        self.answer()

    def answer(self, kind: str = "") -> None:
        """Reply to all requests that the gateway has sent."""
        self.loop.turn()
        rows: list[tuple[list[int], int, int, bytes]] = []
        for data in self.port.sent:
            message = decode(data)
            if isinstance(message, Requests):
                items = zip(
                    message.connections, message.kinds, message.sequences, message.bodies, strict=True
                )
                for connection, kind_, sequence, body in items:
                    fields = unpack(body)
                    if kind_ == 1:
                        bound = pack({"user": "u", "resume": f"{connection:016x}.s"})
                        rows.append(([connection], int(OutputKind.BOUND), 0, bound))
                    else:
                        reply = pack({"status": 0, **fields})
                        rows.append(([connection], int(OutputKind.REPLY), sequence, reply))
        self.port.sent.clear()
        self.output(rows)
        self.loop.turn()

    def output(self, rows: list[tuple[list[int], int, int, bytes]]) -> None:
        self.port.on_message([self.outputs(rows)])

    def outputs(self, rows: list[tuple[list[int], int, int, bytes]]) -> bytes:
        self.number += 1
        targets, kinds, answers, bodies = (list(column) for column in zip(*rows, strict=True))
        # Acknowledges everything that the gateway has sent.
        sender = self.gateway._links[0]._duplex.sender
        return encode(Outputs(1, self.number, sender.next_number - 1, 0, 0, targets, kinds, answers, bodies))

    def measure(self, clients: int, per_read: int, repeat: int, *, cold: bool = False) -> tuple[float, float]:
        """The lowest µs per message, for requests and for their replies; or the median, with cold caches."""
        times_in, times_out = [], []
        some = self.clients[:clients]
        count = clients * per_read
        for _ in range(repeat):
            data = (REQUEST % 5) * per_read
            if cold:
                bytes(CACHE)
            begin = time.thread_time_ns()
            for client in some:
                client.data_received(data)
            self.loop.turn()
            times_in.append(time.thread_time_ns() - begin)
            rows = []
            for sent in self.port.sent:
                message = decode(sent)
                if isinstance(message, Requests):
                    for connection, sequence, body in zip(
                        message.connections, message.sequences, message.bodies, strict=True
                    ):
                        reply = pack({"status": 0, **unpack(body)})
                        rows.append(([connection], int(OutputKind.REPLY), sequence, reply))
            self.port.sent.clear()
            assert len(rows) == count
            encoded = self.outputs(rows)
            if cold:
                bytes(CACHE)
            begin = time.thread_time_ns()
            self.port.on_message([encoded])
            self.loop.turn()
            times_out.append(time.thread_time_ns() - begin)
        choose = median if cold else min
        return choose(times_in) / count / 1000, choose(times_out) / count / 1000

    def fan_out(self, repeat: int) -> float:
        """The lowest µs per receiver of an event to all clients."""
        best = 1e9
        numbers = [client.number for client in self.clients]
        body = pack({"msg": "room.message", "room": "lobby", "seq": 5, "from": "u", "text": "x" * 60})
        for _ in range(repeat):
            encoded = self.outputs([(numbers, int(OutputKind.EVENT), 0, body)])
            begin = time.thread_time_ns()
            self.port.on_message([encoded])
            self.loop.turn()
            best = min(best, time.thread_time_ns() - begin)
        return best / len(numbers) / 1000


def main() -> None:
    """Print a line for each case."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--repeat", type=int, default=200)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        bench = Bench(Path(name))
        for clients, per_read, times in ((1, 1, 20), (5, 1, 10), (50, 1, 2), (50, 8, 1)):
            requests, replies = bench.measure(clients, per_read, options.repeat * times)
            print(f"{clients:3} clients, {per_read} per read: {requests:6.2f} µs in, {replies:6.2f} µs out")
        requests, replies = bench.measure(1, 1, options.repeat, cold=True)
        print(f"  1 client, cold:         {requests:6.2f} µs in, {replies:6.2f} µs out")
        print(f"one event to {CLIENTS} clients: {bench.fan_out(options.repeat):.2f} µs each")


if __name__ == "__main__":
    main()
