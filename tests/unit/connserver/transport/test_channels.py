"""Connections to a worker behave alike over both transports."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from connserver.transport import channels, pipes, sockets
from connserver.transport.sockets import SendResult
from connserver.util.backoff import Backoff
from tests.support.transport import in_loop, until


@pytest.mark.parametrize("scheme", ["pipe", "ipc"])
def test_only_the_newest_connection_of_an_identity_is_used(
    tmp_path: Path, scheme: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # the replaced connection would soon be made again, and be the newest
    monkeypatch.setattr(pipes, "RECONNECT_MS", Backoff(3_600_000, 3_600_000))

    async def story(loop: asyncio.AbstractEventLoop) -> None:
        context = sockets.context()
        arrived: list[tuple[bytes, bytes]] = []
        answers: dict[str, list[bytes]] = {"old": [], "new": []}
        listener, endpoint = channels.listen(
            loop, context, f"{scheme}://{tmp_path}/w", lambda identity, data: arrived.append((identity, data))
        )
        assert endpoint == f"{scheme}://{tmp_path}/w"
        assert listener.send(b"me", b"nobody yet") is SendResult.UNREACHABLE
        for name in ("old", "new"):
            channel = channels.connect(loop, context, b"me", endpoint, answers[name].append)
            await until(lambda channel=channel: channel.send(b"hello") is SendResult.YES)  # type: ignore[misc]
            await until(lambda name=name: len(arrived) == 1 + (name == "new"))  # type: ignore[misc]
            assert listener.send(b"me", name.encode()) is SendResult.YES
            await until(lambda name=name: answers[name] == [name.encode()])  # type: ignore[misc]
        assert arrived == [(b"me", b"hello")] * 2 and answers["old"] == [b"old"]
        channel.close()
        await until(lambda: listener.send(b"me", b"gone") is SendResult.UNREACHABLE)
        listener.close()
        context.destroy(linger=0)

    in_loop(story)


def test_a_replaced_connection_is_recognised_by_its_identity() -> None:
    assert channels.is_newest_connection(b"gateway:n1:5")
    assert not channels.is_newest_connection(b"\0\x8b\x12\x00\x01")
