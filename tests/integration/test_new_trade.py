"""The game of `cs-cluster new --template trade`: three pages play it, and nodes are killed at payments."""

from __future__ import annotations

import hmac
import json
import os
import shutil
import signal
import threading
import time
from collections.abc import Iterator
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

import pytest

from connserver.devtools.scaffold import Game, scaffold
from tests.integration.folder_site import FolderSite
from tests.support.browser import CHROMIUM, PAGE_S, Browser
from tests.support.cluster import Cluster, new_cluster, wait_for
from tests.support.templates import edit_plugin

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

PORTS = "[9000, 9001, 9002]"
"""The gateways in the page of a new game."""
CREW = Path(__file__).with_name("three_merchants.html")
KILLS = 4
LOGINS = '[auth]\nprovider = "plugin"\n'


@pytest.fixture
def game(tmp_path: Path) -> Path:
    folder = tmp_path / "game"
    scaffold(Game(name="game", gateway_port=9000), folder, "trade")
    edit_plugin(folder, "seconds=60", "seconds=600")
    return folder


@pytest.fixture
def cluster(game: Path) -> Iterator[Cluster]:
    with new_cluster(groups=2, plugins=[game / "plugin"], more=LOGINS) as started:
        started.environment = {**started.environment, "PAY_SECRET": "sesame"}
        started.up()
        yield started
        assert started.down() == 0


class Provider:
    """Reports each payment to the game, retrying until a gateway confirms it."""

    def __init__(self, ports: list[int]) -> None:
        self._ports = ports

    def pay(self, player: str, payment: str, gold: int) -> None:
        body = json.dumps({"payment": payment, "player": player, "gold": gold})
        headers = {"X-Signature": hmac.new(b"sesame", body.encode(), "sha256").hexdigest()}
        wait_for(
            "an answer to the provider",
            lambda: any(self._ask(port, body, headers) for port in self._ports),
            60,
        )

    @staticmethod
    def _ask(port: int, body: str, headers: dict[str, str]) -> bool:
        line = HTTPConnection("127.0.0.1", port, timeout=5)
        try:
            line.request("POST", "/pay", body, headers)
            status = line.getresponse().status
        except OSError, HTTPException:
            return False
        finally:
            line.close()
        assert status in (200, 503), status
        return status == 200


def test_three_players_trade_and_no_coin_is_lost(cluster: Cluster, game: Path, tmp_path: Path) -> None:
    script = game / "web" / "game.js"
    assert PORTS in script.read_text()
    script.write_text(script.read_text().replace(PORTS, json.dumps(cluster.ports)))
    shutil.copy(CREW, game / "web")
    site = FolderSite(game / "web")

    def gold() -> dict[str, int]:
        """What the players have, by their names, as soon as all groups answer."""

        def answered() -> Any:
            done = cluster.cli("object", "list", "--kind", "player", "--json")
            return done.returncode == 0 and json.loads(done.stdout)

        rows = wait_for("a list of the players", answered, 20)["objects"]
        return {row["name"]: row["fields"]["gold"] for row in rows}

    def reports(seen: Any) -> list[dict[str, Any]]:
        """What the pages show as soon as `seen` is true of each."""
        until = time.monotonic() + PAGE_S
        while True:
            report = site.told.get(timeout=PAGE_S)
            assert not report["errors"] and time.monotonic() < until, report
            if all(page and seen(page) for page in report["pages"]):
                return report["pages"]

    try:
        with Browser(tmp_path / "profile", site.url(CREW.name)):
            pages = reports(lambda page: page["fits"] and len({*page["merchants"]}) > 1)
            assert [len(page["merchants"]) for page in pages] == [3, 3, 3], "they are in one match"
            players = gold()
            assert [*players.values()] == [115] * 3

            provider, paid = Provider(cluster.ports), 0
            for number in range(KILLS):
                payments = [
                    threading.Thread(
                        target=provider.pay, args=(player, f"{number} {player} {count}", 7 + count)
                    )
                    for player in players
                    for count in range(4)
                ]
                paid += 7 + 8 + 9 + 10
                for payment in payments:
                    payment.start()
                node = cluster.primary(number % 2)
                for name, pid in cluster.named().items():
                    if f"-{node}" in name:
                        os.kill(pid, signal.SIGKILL)
                for payment in payments:
                    payment.join()
                provider.pay(next(iter(players)), f"{number} {next(iter(players))} 0", 7)  # it came already
                wait_for("all nodes to be back", cluster.in_full, 60)
            assert [*gold().values()] == [115 + paid] * 3
            reports(lambda page: page["gold"] == 115 + paid)
    finally:
        site.close()
