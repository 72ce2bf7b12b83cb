"""What the templates' pages do when they wait in line, are turned away, or cannot use their storage."""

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
from tests.support.templates import edit_plugin

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

IS_PLAYING = "!document.querySelector('dialog') && t.find('Play')"
BLOCK_STORAGE = """for (const name of ["localStorage", "sessionStorage"])
  Object.defineProperty(window, name, { get() { throw new DOMException("denied", "SecurityError"); } })"""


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
        cluster.up()
        set_live(cluster, closed="Back at <b>noon</b>.")
        tab.open(f"http://127.0.0.1:{cluster.ports[0]}/")
        tab.sees("Back at <b>noon</b>.\nThis page will reconnect by itself.")
        set_live(cluster)
        tab.until(IS_PLAYING)
        tab.sees("you are ")
        greeting = tab.run("document.getElementById('state').textContent")

        script.write_text(script.read_text().replace("BUILD = 1;", "BUILD = 20;"))
        set_live(cluster, min_build=20)
        tab.sees("A new version is available")
        tab.press("Reload")
        tab.until(IS_PLAYING)
        tab.sees(greeting)
        with SyncClient(f"127.0.0.1:{cluster.ports[0]}", user="site", build=20) as site:
            assert site.game_state("live") == {"news": "welcome"}
        assert tab.problems == []
        assert cluster.down() == 0


def test_a_page_waits_in_line_and_keeps_its_slot_across_maintenance(tmp_path: Path) -> None:
    game = tmp_path / "game"
    scaffold(Game(name="game", gateway_port=9000), game)
    rules = game / "plugin/main.py"
    rules.write_text(rules.read_text() + GATE)
    settings = f'[gateway]\nfiles = "{game / "web"}"\n'
    with (
        new_cluster(nodes=1, groups=1, plugins=[game / "plugin"], more=settings) as cluster,
        closing(Tab(tmp_path / "profile")) as tab,
    ):
        cluster.up()
        address = f"127.0.0.1:{cluster.ports[0]}"
        with SyncClient(address, user="ann", build=1) as ann:
            ann.call("ping")
            cluster.ask("user", "limit", "1")
            tab.open(f"http://{address}/")
            tab.sees("You are number 1 in line")
            assert tab.run("document.querySelector('dialog progress').checkVisibility()")
            cluster.ask("user", "limit", "2")
            tab.until(IS_PLAYING)

            cluster.ask("user", "limit", "1")
            set_live(cluster, closed="Back soon.")
            tab.sees("Back soon.")
            set_live(cluster)
            tab.until(IS_PLAYING)
        assert tab.problems == []


@pytest.mark.parametrize(
    ("template", "logins", "button", "is_in_match"),
    [
        ("gems", "anonymous", "Play", "document.querySelector('#scores .me') && panel.hidden"),
        ("trade", "plugin", "Open a match", "t.find('Leave')"),
    ],
    ids=["gems", "trade"],
)
def test_a_page_forgets_an_ended_match_and_reports_blocked_storage(
    template: str, logins: str, button: str, is_in_match: str, tmp_path: Path
) -> None:
    game = tmp_path / "game"
    scaffold(Game(name="game", gateway_port=9000), game, template)
    edit_plugin(game, "wait_s=5", "wait_s=0")
    settings = f'[gateway]\nfiles = "{game / "web"}"\n[auth]\nprovider = "{logins}"\n'
    with (
        new_cluster(nodes=1, groups=1, plugins=[game / "plugin"], more=settings) as cluster,
        closing(Tab(tmp_path / "profile")) as tab,
    ):
        cluster.up()
        tab.open(f"http://127.0.0.1:{cluster.ports[0]}/")
        tab.press(button)
        tab.until(is_in_match)

        tab.run("sessionStorage.match = sessionStorage.match.replace(/(match|party):/, '$&ended')")
        tab.reload()
        tab.until(f"t.find('{button}') && !sessionStorage.match")

        tab.send("Page.addScriptToEvaluateOnNewDocument", source=BLOCK_STORAGE)
        tab.reload()
        tab.sees("This browser blocks storage")
        assert tab.problems == []
