"""Both client libraries against gateways that accept connections but stop responding at some message."""

from __future__ import annotations

import asyncio
import contextlib
import json
import shutil
import socket
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from websockets.asyncio.server import ServerConnection, serve
from websockets.exceptions import ConnectionClosed
from websockets.typing import Subprotocol

from connserver.client import Client
from tests.integration.client_drivers import HERE, LIBRARY, Driver, InPython, javascript

pytestmark = pytest.mark.integration

NODE = shutil.which("node")
PROTOCOL = Subprotocol("connserver.v1.json")
SILENCE_MS = 500
TEST_TIMEOUT_S = 120.0
Message = dict[str, Any]


class Gateway:
    """Answers everything until it receives `last`: from then on it only accepts and reads."""

    def __init__(self, last: str) -> None:
        self.last = last
        self.received: list[Message] = []
        self.is_silent = last == "connection"

    async def start(self, scheme: str, stack: AsyncExitStack, host: str = "127.0.0.1", port: int = 0) -> str:
        if scheme == "ws://" and not self.is_silent:
            server: Any = await serve(self._frames, host, port, subprotocols=[PROTOCOL])
        else:
            server = await asyncio.start_server(self._lines, host, port)
        stack.callback(server.close)
        return f"{scheme}{host}:{server.sockets[0].getsockname()[1]}"

    def _answer(self, text: str | bytes) -> str | None:
        asked: Message = json.loads(text)
        self.received.append(asked)
        self.is_silent |= asked["msg"] == self.last
        if self.is_silent:
            return None
        session = {"user": "ann", "oid": "0a", "resume": "t"}
        return json.dumps({**asked, **(session if "id" not in asked else {}), "status": 0})

    async def _frames(self, client: ServerConnection) -> None:
        with contextlib.suppress(ConnectionClosed):
            async for text in client:
                if answer := self._answer(text):
                    await client.send(answer)

    async def _lines(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(asyncio.CancelledError, ConnectionError):
            while text := await reader.readline():
                if not self.is_silent and (answer := self._answer(text)):
                    writer.write(answer.encode() + b"\n")
        writer.close()

    def asked(self, *names: str) -> list[Message]:
        return [message for message in self.received if message["msg"] in names]


async def passes_silent_gateways(driver: Driver) -> None:
    """The program logs in and calls, and notices nothing of four gateways that fall silent."""
    async with AsyncExitStack() as stack:
        gateways = [Gateway(last) for last in ("connection", "hello", "login", "add", "never")]
        addresses = [await gateway.start(driver.scheme, stack) for gateway in gateways]
        open_it = {"do": "open", "as": "a", "user": "ann", "gateways": addresses}
        assert await driver.do({**open_it, "options": {"silenceMs": SILENCE_MS}}) == {"ok": {"user": "ann"}}
        add = {"do": "call", "as": "a", "method": "add", "fields": {"x": 1}}
        assert (await driver.do(add))["ok"]["x"] == 1
        # on a busy machine a client may also leave a gateway that would have answered
        sent = [message for gateway in gateways for message in gateway.asked("add")]
        assert sent and all(message == {"msg": "add", "x": 1, "id": 1} for message in sent)
        assert all(message["resume"] == "t" for message in gateways[-1].asked("session.resume"))
        await driver.do({"do": "close", "as": "a"})


async def in_node(folder: Path) -> None:
    assert NODE is not None
    for file in (LIBRARY, HERE / "client_driver.js"):
        shutil.copy(file, folder)
    (folder / "package.json").write_text('{"type":"module"}')
    async with javascript() as driver:
        command = (NODE, "--experimental-websocket", str(folder / "client_driver.js"), driver.url)
        node = await asyncio.create_subprocess_exec(*command, stderr=asyncio.subprocess.DEVNULL)
        try:
            await driver.connected
            await passes_silent_gateways(driver)
        finally:
            node.kill()
            await node.wait()


def test_calls_fail_over_from_an_unresponsive_gateway() -> None:
    async def stories() -> None:
        async with asyncio.timeout(TEST_TIMEOUT_S), asyncio.TaskGroup() as group:
            for scheme in ("tcp://", "ws://"):
                group.create_task(passes_silent_gateways(InPython(scheme)))

    asyncio.run(stories())


@pytest.mark.skipif(NODE is None, reason="no node in PATH")
def test_calls_fail_over_from_an_unresponsive_gateway_in_javascript(tmp_path: Path) -> None:
    asyncio.run(asyncio.wait_for(in_node(tmp_path), TEST_TIMEOUT_S))


@pytest.mark.parametrize("scheme", ["tcp://", "ws://"])
def test_the_second_address_of_a_host_is_tried_if_the_first_is_unresponsive(
    scheme: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def resolve(host: str, port: int, *_: Any, **__: Any) -> list[Any]:
        assert host == "gateways.test"
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (f"127.0.0.{last}", port)) for last in (1, 2)]

    async def story() -> None:
        async with asyncio.timeout(TEST_TIMEOUT_S), AsyncExitStack() as stack:
            silent, alive = Gateway("connection"), Gateway("never")
            port = int((await silent.start(scheme, stack)).rpartition(":")[2])
            await alive.start(scheme, stack, "127.0.0.2", port)
            monkeypatch.setattr(socket, "getaddrinfo", resolve)
            async with Client(f"{scheme}gateways.test:{port}", silence_s=SILENCE_MS / 1000) as me:
                assert await me.call("add", x=1) == {"x": 1}
            assert len(alive.asked("login")) == 1

    asyncio.run(story())
