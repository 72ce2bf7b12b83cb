"""Room state sync in the client libraries, with recorded messages from a scripted gateway."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from connserver.client import session as session_module
from connserver.client import smoothing
from connserver.client.session import Session
from connserver.client.streams import Stream
from tests.integration.client_drivers import HERE, LIBRARY, InPython, javascript
from tests.support.room_scenarios import (
    PATIENCE_S,
    RENEWAL,
    all_scenarios,
)

pytestmark = pytest.mark.integration

NODE = shutil.which("node")
ONE_READER = {
    "name": "events have one reader, where a program can loop over them",
    "steps": [
        {"do": "open", "as": "a", "user": "ann"},
        {"do": "join", "as": "a", "room": "plain", "later": "join"},
        {"do": "reply", "msg": "room.join", "with": {"seq": 0}},
        {"do": "wait", "for": "join"},
        {"do": "readers", "as": "a", "room": "plain", "gives": "another reader"},
    ],
}


def test_python_client() -> None:
    with patch("connserver.client.shares.time") as clock:
        asyncio.run(all_scenarios(InPython("ws://", clock=clock), ONE_READER, RENEWAL))


def _under_new_ids(session: Session) -> None:
    for call in [pending for pending in session.calls.in_flight.values() if pending.sends]:
        session.calls.postpone(call, 0.0)


MISTAKES: dict[str, tuple[Any, str, Any]] = {
    "repeats calls under new ids": (Session, "resumed", _under_new_ids),
    "does not say that a call may have run": (session_module, "UNKNOWN_OUTCOME", frozenset()),
    "passes on events twice": (Stream, "number", lambda self, number, event: self.put(event, number, number)),
    "does not know which calls are open": (session_module, "CLIENT_REPORT_PENDING_EVERY", 1 << 60),
    "draws a jump as a glide": (smoothing, "FAR", 1e9),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_scenarios_detect_a_buggy_library(mistake: str) -> None:
    """This shows that the scenarios would also find the bug in another language's library."""

    async def story() -> None:
        driver = InPython("ws://", clock=clock)
        try:
            await all_scenarios(driver)
        finally:
            await driver.do({"do": "close", "as": "a"})

    with (
        patch("connserver.client.shares.time") as clock,
        patch.object(*MISTAKES[mistake]),
        pytest.raises(AssertionError),
    ):
        asyncio.run(story())


@pytest.mark.skipif(NODE is None, reason="no node in PATH")
def test_javascript_client(tmp_path: Path) -> None:
    assert NODE is not None
    for file in (LIBRARY, HERE / "client_driver.js"):
        shutil.copy(file, tmp_path)
    (tmp_path / "package.json").write_text('{"type":"module"}')

    async def story() -> None:
        async with javascript() as driver:
            command = [NODE, "--experimental-websocket", str(tmp_path / "client_driver.js"), driver.url]
            with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
                try:
                    await asyncio.wait_for(asyncio.shield(driver.connected), PATIENCE_S)
                    await all_scenarios(driver, ONE_READER, RENEWAL)
                finally:
                    process.kill()

    asyncio.run(story())
