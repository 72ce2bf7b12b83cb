"""Runs relay_crowd.gd, a full match of Godot's own multiplayer in one process.

Few machines can run eight games at 144 frames per second. The addon's clock therefore counts frames, so that
it batches packets and limits its rate as if they did.
"""

from __future__ import annotations

from pathlib import Path
from typing import Literal

import msgspec

from tests.clients.godot import engine, native

FPS = 144
LINK = "addons/connserver/link.gd"
REAL_CLOCK = b"Time.get_ticks_msec()"
FRAME_CLOCK = b"int(Engine.get_process_frames() * 1000.0 / %d)" % FPS


class Played(msgspec.Struct):
    """The share of all updates that has arrived, and the CPU time of one frame's networking."""

    delivered: float
    host_ms: float
    client_ms: float


def play(
    server: str,
    *,
    seconds: int,
    pace: Literal["lockstep", "timed"],
    authority: Literal["players", "host"] = "players",
    library: Path = engine.LIBRARY,
) -> Played:
    """Play through a gateway, or through "enet". "lockstep" waits for the server; "timed" needs Linux."""
    files = engine.project(library, engine.HERE)
    files["driver.gd"] = files["relay_crowd.gd"]
    assert REAL_CLOCK in files[LINK]
    files[LINK] = files[LINK].replace(REAL_CLOCK, FRAME_CLOCK)
    arguments = server, authority, str(seconds * FPS), pace
    with native.started(engine.with_class_list(files), "--", *arguments) as godot:
        output = []
        for line in godot.stdout or ():
            output.append(line)
            if line.startswith("{"):
                return msgspec.json.decode(line, type=Played)
            if "ERROR" in line:
                break
    raise AssertionError("".join(output))
