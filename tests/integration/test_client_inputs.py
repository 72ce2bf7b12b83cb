"""Inputs, padding and compact updates on the wire, between a client library and a scripted gateway.

The `STORIES` work with any driver that has three steps: `input` returns the input's number, `netcode` the
room's `ack`, `tick_hz` and `send_hz`, and `now` the client's `now` and `rtt`.
"""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from connserver.client import Client, ClientError
from connserver.client_constants import MAX_INPUT_BYTES
from tests.integration.client_drivers import InPython
from tests.support.input_scenarios import (
    NESTED,
    PADDING,
    REJECTED,
    ROOM,
    STATE,
    STORIES,
    TIMEOUT_S,
    answer_to,
    nested_fields,
    rejections_are_warnings,
    smooth_explains_nested_entries,
)

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("story", STORIES)
def test_python_client(story: Any, caplog: pytest.LogCaptureFixture) -> None:
    asyncio.run(story(InPython("ws://")))
    warnings = [record.message for record in caplog.records if record.name == "connserver.client"]
    if story is smooth_explains_nested_entries:
        assert nested_fields(warnings) == NESTED
        return
    assert warnings == [f"room {ROOM}: {text}" for text in REJECTED if story is rejections_are_warnings]


def test_python_pads_a_burst_once_over_tcp_and_refuses_invalid_inputs() -> None:
    frames: list[Any] = []

    async def gateway(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async for line in reader:
            frames.append(frame := json.loads(line))
            if isinstance(frame, dict):
                replies = [answer_to(frame), *([STATE] if frame["msg"] == "room.join" else [])]
                writer.writelines(json.dumps(reply).encode() + b"\n" for reply in replies)
        writer.close()

    async def story() -> None:
        server = await asyncio.start_server(gateway, "127.0.0.1")
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with server, asyncio.timeout(TIMEOUT_S), Client(address) as me:
            room = await me.join("match")
            with pytest.raises(ClientError, match="bad_message"):
                room.input("go", x=float("nan"))
            with pytest.raises(ClientError, match=r"too_large.*send it with `call`"):
                room.input("go", text="x" * MAX_INPUT_BYTES)
            room.input("go", x=1)
            await asyncio.gather(me.call("buy"), me.call("sell"))

    asyncio.run(story())
    assert frames[0]["padding"] is True and "compact" not in frames[0]
    names = [frame["msg"] if isinstance(frame, dict) else frame[:4] for frame in frames]
    assert [ROOM, 1, "go", {"x": 1}] in names
    assert names[names.index("buy") :][:3] == ["buy", "sell", PADDING]
