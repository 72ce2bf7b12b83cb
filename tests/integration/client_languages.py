"""Runs all scenarios with a client library of another language.

Its *driver* is a program that gets the address of a WebSocket as its last argument, and connects to it. Each
step of client_scenarios.toml and client_rooms.toml comes there as a message `{"number": 1, "do": "join", …}`.
The driver carries it out with the library, and answers `{"number": 1, "ok": …}` or `{"number": 1, "error":
{"kind": …}}`. Steps overlap. client_driver.js is an example.
"""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import Sequence

from tests.integration.client_drivers import InJavaScript, javascript
from tests.integration.client_gate import check_gate
from tests.integration.client_sign_in import check_sign_in
from tests.integration.client_story import SCENARIOS, Story
from tests.support.cluster import Cluster
from tests.support.input_scenarios import NESTED, REJECTED, STORIES, nested_fields
from tests.support.room_scenarios import RENEWAL, all_scenarios

START_S = 120.0
"""For an engine on a busy machine."""


def play(cluster: Cluster, command: Sequence[str], prefix: str) -> None:
    """Start a driver and run all scenarios with it. `prefix` is prepended to its user and room names."""

    async def story() -> None:
        async with javascript() as driver:
            with subprocess.Popen([*command, driver.url]) as process:
                try:
                    await play_with(cluster, driver, prefix)
                finally:
                    process.kill()

    asyncio.run(story())


def check_inputs(command: Sequence[str]) -> None:
    """Start a driver and run the input scenarios, which need no cluster. The driver prints warnings to
    standard error.
    """

    async def story() -> str:
        async with javascript() as driver:
            with subprocess.Popen([*command, driver.url], stderr=subprocess.PIPE, text=True) as process:
                try:
                    await asyncio.wait_for(asyncio.shield(driver.connected), START_S)
                    for check in STORIES:
                        await check(driver)
                finally:
                    process.kill()
                return process.communicate()[1]

    printed = asyncio.run(story()).splitlines()
    assert nested_fields(printed) == NESTED
    warnings = [line for line in printed if "was rejected" in line]
    assert [warning.split(": ", 2)[2] for warning in warnings] == REJECTED


async def play_with(cluster: Cluster, driver: InJavaScript, prefix: str) -> None:
    """Run all scenarios with a driver that connects by itself, for example from a browser."""
    await asyncio.wait_for(asyncio.shield(driver.connected), START_S)
    await check_sign_in(driver)
    await check_gate(driver)
    await all_scenarios(driver, RENEWAL)
    for number, scenario in enumerate(SCENARIOS):
        await Story(cluster, driver, f"{prefix}{number}-").run(scenario)
