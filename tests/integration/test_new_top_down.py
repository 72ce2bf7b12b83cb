"""The games of the templates `world` and `survival`, played by a page in a headless Chromium."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from connserver.devtools.scaffold import Game, scaffold
from tests.integration.folder_site import FolderSite
from tests.support.browser import CHROMIUM, PAGE_S, Browser
from tests.support.cluster import new_cluster

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

TOUCH_SCREEN = "--blink-settings=primaryPointerType=2,availablePointerTypes=2"


@pytest.mark.parametrize(
    ("template", "result"),
    [("world", {"gold": 20, "potion": 3}), ("survival", {"wood": 3, "farthestTile": 492})],
)
def test_a_phone_plays_the_game(template: str, result: dict[str, int], tmp_path: Path) -> None:
    game = tmp_path / "game"
    scaffold(Game(name="game", gateway_port=9000), game, template)
    shutil.copy(Path(__file__).with_name("top_down_pilot.js"), game / "web")
    logins = '[auth]\nprovider = "plugin"\n'
    with new_cluster(nodes=1, groups=1, plugins=[game / "plugin"], more=logins) as cluster:
        cluster.up()
        gateways = json.dumps([f"{host}:{port}" for host, port in cluster.gateways])
        page = game / "web" / "index.html"
        piloted = page.read_text().replace("game.js", "top_down_pilot.js")
        page.write_text(piloted.replace("<script", f"<script>GATEWAYS = {gateways}</script><script"))
        (game / "web" / "phone.html").write_text(
            '<iframe src="index.html" width="667" height="375"></iframe>'
        )
        site = FolderSite(game / "web")
        try:
            with Browser(tmp_path / "profile", site.url("phone.html"), TOUCH_SCREEN):
                told = site.told.get(timeout=PAGE_S)
        finally:
            site.close()
        assert told == {"result": result, "faults": [], "stick": [[0, 0], [-10, 30], [0, 0]]}
        assert cluster.down() == 0
