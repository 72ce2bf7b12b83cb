"""docs/tutorial.md: the finished game, built from the page's own blocks, works in a browser under `up`.

`test_docs.py` runs the page's `cs-cluster` commands on their fixed ports. This test applies only the file
edits, so that the game can run on free ports.
"""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.integration.folder_site import FolderSite
from tests.support.browser import CHROMIUM, PAGE_S, Browser
from tests.support.cluster import ROOT, Cluster, new_cluster
from tests.support.shared import give_database

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

PAGE = (ROOT / "docs" / "tutorial.md").read_text(encoding="utf-8")
DRIVER = Path(__file__).with_name("tutorial_players.html")


def file_edits() -> str:
    """The page's `sh` blocks as one script, without their `cs-cluster` commands."""
    script = "".join(re.findall(r"^```sh\b[^\n]*\n(.*?)^```$", PAGE, flags=re.MULTILINE | re.DOTALL))
    return re.sub(r"^cs-cluster .*\n", "", script, flags=re.MULTILINE)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """The tutorial's game, running with its own cluster.toml."""
    (command,) = re.findall(r"^\$ cs-cluster new (.*)$", PAGE, flags=re.MULTILINE)
    name, *options = shlex.split(command)
    game = tmp_path / name
    with new_cluster(plugins=[], database=False) as cluster:
        created = cluster.cli("new", str(game), *options, "--gateway-port", str(cluster.ports[0]))
        assert created.returncode == 0, created.stderr
        subprocess.run(["sh", "-e"], input=file_edits().encode(), cwd=game, check=True)
        shutil.copy(DRIVER, game / "web")
        for path in game.iterdir():
            shutil.move(path, cluster.folder / path.name)
        give_database(cluster.folder / "state" / name / "storage")
        cluster.up()
        yield cluster
        assert cluster.down() == 0


def test_two_guests_play_and_trade_and_keep_their_accounts(cluster: Cluster, tmp_path: Path) -> None:
    assert "unauthorized" in cluster.cli("client", given="login user=ann\n").stdout

    with closing(FolderSite(tmp_path)) as reports:
        url = f"http://127.0.0.1:{cluster.ports[0]}/{DRIVER.name}#{reports.url('')}"
        with Browser(tmp_path / "profile", url):
            pages = reports.told.get(timeout=PAGE_S)
            assert all(page["status"].startswith("You are player-") for page in pages), pages
            seller, buyer = (page["status"].removeprefix("You are ") for page in pages)
            assert seller != buyer
            for page in pages:
                assert page["inventory"] == "10 gold; bag: lamp"
                assert page["drawn"].keys() == {f"● {seller} 0 ★", f"● {buyer} 0 ★"}

            for page in reports.told.get(timeout=PAGE_S):  # the buyer has moved and collected a star
                assert page["drawn"][f"● {buyer} 1 ★"] == [30, 60]

            for page in reports.told.get(timeout=PAGE_S):  # the seller has offered the lamp
                assert page["offers"] == f"Buy a lamp from {seller} for 4 gold"

            for moment in ("after the trade", "after a reload"):
                pages = reports.told.get(timeout=PAGE_S)
                assert [(page["status"], page["inventory"], page["offers"]) for page in pages] == [
                    (f"You are {seller}", "14 gold; bag: empty", ""),
                    (f"You are {buyer}", "6 gold; bag: lamp, lamp", ""),
                ], moment
