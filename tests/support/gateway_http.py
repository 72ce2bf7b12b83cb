"""Drives the gateway's HTTP server through fake transports."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import h11

from connserver.cluster.messages import HttpCall
from connserver.config import ClusterConfig, Endpoint, GatewayConfig, NodeConfig
from connserver.protocol.records import record_reader
from gateway.connection.client_protocol import ClientProtocol
from gateway.connection.framer import ListenerSettings
from gateway.connection_problems import ConnectionProblems
from gateway.http_service import HttpService
from gateway.page_addresses import page_hosts
from tests.support.gateway_connection import Clock, Wire, fake_gateway

read = record_reader(HttpCall)


class Server:
    """A gateway with one HTTP connection. `asked` lists the (group, request) pairs sent to workers."""

    def __init__(self, config: ClusterConfig | None = None) -> None:
        config = config or ClusterConfig()
        self.clock = Clock()
        self.asked: list[tuple[int, HttpCall]] = []
        gateway = self.gateway = fake_gateway(self.clock)
        gateway.settings = ListenerSettings(
            limits=config.limits,
            allowed_origins=config.gateway.allowed_origins,
            proxy_protocol=config.gateway.proxy_protocol,
            gateways=page_hosts(config),
        )
        gateway.connection_problems = ConnectionProblems()
        gateway.ask = lambda client, group, body: self.asked.append((group, read(body)))
        gateway.answered = lambda client: None
        self.clock.call_soon_threadsafe = self.clock.call_soon  # type: ignore[attr-defined]
        gateway.http = HttpService(gateway, config, "n1")
        self.wire = Wire()
        self.client = ClientProtocol(gateway, is_dev_page=bool(config.local.page_listen))
        self.client.connection_made(self.wire)
        self.reader = h11.Connection(h11.CLIENT)

    def turn(self) -> None:
        """Run all scheduled calls that are due."""
        calls = self.clock.calls
        while due := next((call for call in calls if call.when() <= self.clock.now), None):
            due._run()
            if due in calls:  # else it was cancelled while it ran
                calls.remove(due)

    def send(self, method: str, target: str, body: bytes = b"", **headers: str) -> None:
        fields = [
            ("Host", headers.pop("Host", "game.example:9000")),
            *((name.replace("_", "-"), value) for name, value in headers.items()),
        ]
        if body:
            fields.append(("Content-Length", str(len(body))))
        data = self.reader.send(h11.Request(method=method, target=target, headers=fields)) or b""
        data += self.reader.send(h11.Data(data=body)) or b"" if body else b""
        self.client.data_received(data + (self.reader.send(h11.EndOfMessage()) or b""))
        self.turn()

    def wait(self, until: Callable[[], object]) -> None:
        """Wait for a thread that reads a file."""
        deadline = time.monotonic() + 60
        while not until() and time.monotonic() < deadline:
            time.sleep(0.001)
            self.turn()

    def answer(self) -> tuple[int, dict[str, str], bytes]:
        """Return the status, headers and body of the next response."""
        self.wait(lambda: self.wire.written and not is_answering(self.client))
        self.reader.receive_data(self.wire.written)
        self.wire.written = b""
        response = self.reader.next_event()
        assert isinstance(response, h11.Response), response
        body = b""
        while not isinstance(event := self.reader.next_event(), h11.EndOfMessage):
            assert isinstance(event, h11.Data), event
            body += event.data
        if self.reader.our_state is h11.DONE and self.reader.their_state is h11.DONE:
            self.reader.start_next_cycle()
        return response.status_code, {name.decode(): value.decode() for name, value in response.headers}, body

    def reply(self, **fields: Any) -> None:
        assert self.client.http is not None
        self.client.http.replied({"msg": "http", "status": 0, **fields})
        self.turn()


def is_answering(client: ClientProtocol) -> bool:
    """Whether the connection has an HTTP request whose response is not complete."""
    return client.http is not None and client.http.exchange is not None


def site(folder: Path) -> ClusterConfig:
    """Fill a folder with static files, and configure a cluster with two gateways that serve it."""
    (folder / "index.html").write_text("<h1>Gems</h1>")
    (folder / "game.js").write_text("let gems = 0;\n" * 1_000)
    (folder / "song.ogg").write_bytes(bytes(range(256)) * 4_096)
    nodes = tuple(
        NodeConfig(name=f"n{number}", gateways=(Endpoint("0.0.0.0", 8999 + number),)) for number in (1, 2)
    )
    return ClusterConfig(nodes=nodes, gateway=GatewayConfig(files=folder))
