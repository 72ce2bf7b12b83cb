"""The notice that the templates' pages show when the game's gate turns them away."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from connserver.client import SyncClient
from connserver.devtools.scaffold import Game, scaffold
from tests.console.page.tab import Tab
from tests.integration.client_gate import GATE, set_live
from tests.support.browser import CHROMIUM
from tests.support.cluster import new_cluster

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

IS_PLAYING = "!document.querySelector('dialog') && t.find('Play')"


def test_a_page_waits_for_maintenance_and_offers_a_reload_when_outdated(tmp_path: Path) -> None:
    game = tmp_path / "game"
    scaffold(Game(name="game", gateway_port=9000), game)
    rules, script = game / "plugin/main.py", game / "web/session.js"
    rules.write_text(rules.read_text() + GATE)
    settings = f'[gateway]\nfiles = "{game / "web"}"\n'
    with (
        new_cluster(nodes=1, groups=1, plugins=[game / "plugin"], more=settings) as cluster,
        closing(Tab(tmp_path / "profile")) as tab,
    ):

        def wait_for_maintenance() -> None:
            tab.sees("Back at <b>noon</b>.\nThis page will reconnect by itself.")
            set_live(cluster)
            tab.until(IS_PLAYING)

        cluster.up()
        set_live(cluster, closed="Back at <b>noon</b>.")
        tab.open(f"http://127.0.0.1:{cluster.ports[0]}/")
        wait_for_maintenance()
        player = tab.run("sessionStorage.player")
        set_live(cluster, closed="Back at <b>noon</b>.")
        wait_for_maintenance()

        script.write_text(script.read_text().replace("BUILD = 1;", "BUILD = 20;"))
        set_live(cluster, min_build=20)
        tab.sees("A new version is available")
        tab.press("Reload")
        tab.until(IS_PLAYING)
        tab.sees(f"you are {player}")
        with SyncClient(f"127.0.0.1:{cluster.ports[0]}", user="site", build=20) as site:
            assert site.game_state("live") == {"news": "welcome"}
        assert cluster.down() == 0
