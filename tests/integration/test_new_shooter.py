"""The game of `cs-cluster new --template shooter`, played by a page in a headless Chromium."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from connserver.devtools.scaffold import Game, scaffold
from tests.integration.folder_site import FolderSite
from tests.support.browser import CHROMIUM, PAGE_S, Browser
from tests.support.cluster import new_cluster, wait_for

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]


def test_a_player_shoots_down_a_drone(tmp_path: Path) -> None:
    game = tmp_path / "game"
    scaffold(Game(name="game", gateway_port=9000), game, "shooter")
    shutil.copy(Path(__file__).with_name("shooter_pilot.js"), game / "web")
    with new_cluster(nodes=1, groups=1, plugins=[game / "plugin"]) as cluster:
        cluster.up()
        wait_for("a call to succeed", cluster.serves)
        gateways = json.dumps([f"{host}:{port}" for host, port in cluster.gateways])
        pilot = (
            f'<script>GATEWAYS = {gateways}</script><script type="module" src="shooter_pilot.js"></script>'
        )
        page = game / "web" / "index.html"
        page.write_text(page.read_text().replace("<header>", f"{pilot}<header>"))
        site = FolderSite(game / "web")
        try:
            with Browser(tmp_path / "profile", site.url("index.html")):
                while not (report := site.told.get(timeout=PAGE_S))["score"] and not report["warnings"]:
                    pass
        finally:
            site.close()
        assert report["warnings"] == []
        assert cluster.down() == 0
