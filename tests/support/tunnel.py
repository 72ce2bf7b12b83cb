"""A local imitation of an HTTPS tunnel, which delivers its visitors from loopback."""

from __future__ import annotations

import asyncio
import re
import ssl
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from tests.support.certificates import issue

NAME = "friend.example"
STYLES = ("forwarding", "rewriting", "bare")
"""Whether a tunnel adds forwarding headers, also rewrites `Host`, or only decrypts."""


def _forwarded_head(head: bytes, style: str, port: int) -> bytes:
    if style == "bare":
        return head
    headers = rb"Host: \1\r\n"
    if style == "rewriting":
        headers = rb"Host: localhost:%d\r\nX-Forwarded-Host: \1\r\n" % port
    headers += rb"X-Forwarded-For: 192.0.2.7\r\nX-Forwarded-Proto: https\r\n"
    if b"websocket" not in head.lower():
        headers += rb"Connection: close\r\n"  # only the first request of a connection is rewritten
    return re.sub(rb"(?m)^Host: (.*)\r\n", headers, head)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)


@contextmanager
def tunnel(port: int, style: str, folder: Path) -> Iterator[int]:
    """Yield the port of a tunnel to a local `port`. Its certificate for NAME is `cert` in `folder`."""
    issue(folder, NAME)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "cert", folder / "key")
    listening: Future[int] = Future()
    stopped: Future[None] = Future()

    async def forward(from_visitor: asyncio.StreamReader, to_visitor: asyncio.StreamWriter) -> None:
        with closing(to_visitor), suppress(OSError, EOFError, asyncio.CancelledError):
            head = await from_visitor.readuntil(b"\r\n\r\n")
            from_game, to_game = await asyncio.open_connection("127.0.0.1", port)
            to_game.write(_forwarded_head(head, style, port))
            await asyncio.gather(_copy(from_visitor, to_game), _copy(from_game, to_visitor))

    async def serve() -> None:
        with closing(await asyncio.start_server(forward, "127.0.0.1", 0, ssl=context)) as server:
            listening.set_result(server.sockets[0].getsockname()[1])
            await asyncio.wrap_future(stopped)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(asyncio.run, serve())
        try:
            yield listening.result(60)
        finally:
            stopped.set_result(None)
