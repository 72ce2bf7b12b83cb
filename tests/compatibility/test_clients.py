"""The Python client of the last release can read what today's gateway sends to it."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from connserver.protocol.model import Message, pack
from connserver.protocol.shared_changes import apply
from gateway.connection.delivery import Broadcast
from tests.compatibility.releases import Release, output_of, run_python
from tests.support.gateway_connection import Waiting

CLIENT = Path(__file__).with_name("client.py")


def test_a_client_can_read_maps_with_any_keys(last_release: Release) -> None:
    def client(stdin: str = "") -> list[Any]:
        done = run_python("-P", CLIENT, environment=last_release.environment, stdin=stdin)
        return [json.loads(line) for line in output_of(done).splitlines()]

    (hello,) = client()
    world = Waiting(30_000, json.dumps(hello).encode() + b"\n")
    moves: list[Message] = [
        {"set": {"pawns": {"ann": {"x": 1}, "7 seas": {"x": 1}}}},
        {"set": {"pawns": {"7 seas": {"x": 2}}}},
        {"gone": [["pawns", "7 seas"]]},
    ]
    world.client.writer.send({"msg": "scores", "status": 0, "by": {"ann": 1, "ann smith": 2, "": 3}})
    for move in moves:
        world.client.writer.send_broadcast(Broadcast(pack({"msg": "room.shared", "room": "a", **move})))
    world.client.writer.flush()

    scores, *received = client(world.wire.written.decode())[2:]  # after its hello and the reply to it
    assert scores["by"] == {"ann": 1, "ann smith": 2, "": 3}
    state: Message = {}
    counts = []
    for move in received:
        apply(state, move)
        counts.append(len(state["pawns"]))  # type: ignore[arg-type]  # a map
    assert counts == [2, 2, 1] and state == {"pawns": {"ann": {"x": 1}}}
