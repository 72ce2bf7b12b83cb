"""The game of `cs-cluster new`, played by two pages in a headless Chromium while a node is killed."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from connserver.devtools.scaffold import Game, scaffold
from tests.integration.folder_site import FolderSite
from tests.support.browser import CHROMIUM, PAGE_S, Browser
from tests.support.cluster import Cluster, new_cluster
from tests.support.templates import log_in_by_name

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

PORTS = "[9000, 9001, 9002]"
"""The gateways in the page of a new game."""

PLAYER = (
    '<script>Object.defineProperty(window, "sessionStorage", '
    "{ value: { player: location.search.slice(1) } })</script>"
)
"""Makes each frame a player of its own, as if it were a window."""

BOTH = Path(__file__).with_name("two_players.html")


def game_site(folder: Path, ports: list[int]) -> FolderSite:
    """The page of a game for two players."""
    script, page = folder / "game.js", folder / "index.html"
    assert PORTS in script.read_text()
    script.write_text(script.read_text().replace(PORTS, json.dumps(ports)))
    page.write_text(page.read_text().replace("<header>", f"{PLAYER}<header>"))
    (folder / "both.html").write_text(BOTH.read_text())
    return FolderSite(folder)


@pytest.fixture
def game(tmp_path: Path) -> Path:
    folder = tmp_path / "game"
    scaffold(Game(name="game", gateway_port=9000), folder)
    log_in_by_name(folder)
    rules = folder / "plugin" / "main.py"
    rules.write_text(rules.read_text().replace("wait_s=5", "wait_s=1"))
    return folder


@pytest.fixture
def cluster(game: Path) -> Iterator[Cluster]:
    with new_cluster(groups=1, plugins=[game / "plugin"]) as started:
        started.up()
        yield started
        assert started.down() == 0


@pytest.mark.ci
def test_a_match_continues_when_its_node_is_killed(cluster: Cluster, game: Path, tmp_path: Path) -> None:
    site = game_site(game / "web", cluster.ports)
    best: list[dict[str, int]] = [{}, {}]

    def next_report() -> dict[str, Any]:
        """What the pages show; nobody has lost a gem."""
        report = site.told.get(timeout=PAGE_S)
        for before, scores in zip(best, report["scores"], strict=True):
            assert all(scores[name] >= gems for name, gems in before.items()), (before, scores)
            before.update(scores)
        return report

    def play(gems: int) -> dict[str, Any]:
        """Until both pages show so many gems and all players in the same match."""
        while True:
            report = next_report()
            drawn = all(map(set.issuperset, map(set, report["drawn"]), report["scores"]))
            if drawn and all(len(score) == 4 and sum(score.values()) >= gems for score in report["scores"]):
                assert {"ann", "bob"} < report["scores"][0].keys() == report["scores"][1].keys()
                return report

    try:
        with Browser(tmp_path / "profile", site.url("both.html")):
            before = play(gems=2)
            node = cluster.primary(0)
            for name, pid in cluster.named().items():
                if f"-{node}" in name:
                    os.kill(pid, signal.SIGKILL)
            after = play(gems=sum(best[0].values()) + 3)
            for number in (0, 1):
                moved = [
                    name
                    for name in best[number]
                    if after["drawn"][number][name] != before["drawn"][number][name]
                ]
                assert len(moved) == 4
    finally:
        site.close()
