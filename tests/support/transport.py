"""An event loop and cluster configurations for the tests of transports."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from pathlib import Path

from connserver.transport import sockets
from connserver.transport.driver import new_loop
from connserver.transport.sockets import Socket

LIMIT_S = 30.0


async def until(wanted: Callable[[], bool]) -> None:
    """Run the loop until the condition is true."""
    async with asyncio.timeout(LIMIT_S):
        while not wanted():
            await asyncio.sleep(0.001)


def in_loop(story: Callable[[asyncio.AbstractEventLoop], Coroutine[None, None, None]]) -> None:
    with asyncio.Runner(loop_factory=new_loop) as runner:  # it ends an attempt to connect that has just begun
        runner.run(story(runner.get_loop()))


NEW, OLD, OTHER = (letter * 32 for letter in "nox")
PORTS = "tcp://127.0.0.1:*"


def write(file: Path, *secrets: str) -> Path:
    file.touch(mode=0o600)
    file.write_text("\n".join(secrets))
    return file


def wait(what: Callable[[], object]) -> None:
    until = time.monotonic() + 30
    while not what():
        assert time.monotonic() < until
        time.sleep(0.002)


def say(source: Socket, target: Socket, word: bytes) -> None:
    """Send this word until it arrives."""

    def arrives() -> bool:
        sockets.send(source, [b"topic", word])
        frames = sockets.receive(target)
        return frames is not None and frames[-1] == word

    wait(arrives)
