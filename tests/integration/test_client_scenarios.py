"""The same scenarios for both client libraries: asyncio over TCP and WebSocket, and JavaScript in a browser.

The browser loads connserver.min.js, as pages do. `test_npm_package` runs its source in node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlencode

import pytest

from connserver.client import Client
from tests.integration.client_drivers import HERE, Driver, InPython, javascript
from tests.integration.client_gate import check_gate
from tests.integration.client_sign_in import check_sign_in
from tests.integration.client_story import GROUPS, SCENARIOS, Story
from tests.support.browser import CHROMIUM, Browser
from tests.support.cluster import Cluster, new_cluster, wait_for

pytestmark = pytest.mark.integration

START_S = 120.0
"""For a browser on a busy machine."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """One node with two gateways, one of which can be killed."""
    with new_cluster(nodes=1, gateways=2, groups=GROUPS, plugins=[HERE / "counter"]) as started:
        started.up()
        wait_for("a call to succeed", started.serves)
        yield started
        assert started.down() == 0


async def all_stories(cluster: Cluster, driver: Driver, prefix: str) -> None:
    await check_sign_in(driver)
    await check_gate(driver)
    for number, scenario in enumerate(SCENARIOS):
        await Story(cluster, driver, f"{prefix}{number}-").run(scenario)


@pytest.mark.parametrize(("scheme", "encoding"), [("tcp://", "json"), ("ws://", "msgpack")])
def test_python_client(cluster: Cluster, scheme: str, encoding: str) -> None:
    asyncio.run(all_stories(cluster, InPython(scheme, encoding), f"{scheme[:2]}-{encoding}-"))


@pytest.mark.browser
@pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH")
def test_javascript_in_a_browser(cluster: Cluster, tmp_path: Path) -> None:
    async def story() -> None:
        async with javascript() as driver:
            with Browser(tmp_path / "profile", driver.page):
                await asyncio.wait_for(asyncio.shield(driver.connected), START_S)
                await all_stories(cluster, driver, "browser-")

    asyncio.run(story())


@pytest.mark.browser
@pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH")
def test_the_room_page_joins_its_room(cluster: Cluster, tmp_path: Path) -> None:
    """The page is the one that the README links to."""

    async def story() -> None:
        gateways = [f"{host}:{port}" for host, port in cluster.gateways]
        async with Client(*gateways, user="host") as host, javascript() as server:
            room = await host.join("parlour")
            query = urlencode(
                [("room", "parlour"), ("user", "web"), *(("gateway", gateway) for gateway in gateways)]
            )
            url = server.page.replace("/page", f"/room.html?{query}")
            with Browser(tmp_path / "profile", url):
                async with asyncio.timeout(START_S):
                    while await room.who() != ["host", "web"]:
                        await asyncio.sleep(0.05)

    asyncio.run(story())
