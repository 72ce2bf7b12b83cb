"""A history that a release wrote before it had payments and sensitive fields is undone safely."""

from __future__ import annotations

import json
from http.client import HTTPConnection
from pathlib import Path

import pytest

from connserver.auth.player_keys import player_of
from partition.objects.schema.masking import MASK
from tests.compatibility.releases import Release, run_commands
from tests.support.cluster import new_cluster, wait_for
from tests.support.voices import Voice

pytestmark = pytest.mark.integration

KEY = "key-" + "k" * 43
USER = player_of(KEY)
PLUGIN = """
from connserver import Context, HttpRequest, Object, Plugin
from connserver.parts import Accounts

plugin = Plugin("shop", "1.0")
Accounts(plugin, "account")


@plugin.kind("player")
class Player(Object):
    gold: int = 0


@plugin.method("shop.cheat")
def cheat(ctx: Context, me: Player) -> None:
    me.gold += 500


@plugin.http("POST", "/pay", on=lambda request: request.json()["user"], key=lambda request: "only")
def pay(ctx: Context, me: Player, request: HttpRequest) -> None:
    me.gold += 700
"""


@pytest.mark.parametrize("release", ["0.3.0"], indirect=True)
def test_payments_and_password_hashes_are_recognized(release: Release, tmp_path: Path) -> None:
    (tmp_path / "main.py").write_text(PLUGIN)
    (tmp_path / "plugin.toml").write_text(
        'name = "shop"\nversion = "1.0"\nlanguage = "python"\nentry = "main.py"\n'
    )
    settings = '[storage]\nhistory_days = 1\n[auth]\nprovider = "plugin"\n'
    with new_cluster(nodes=1, groups=1, plugins=[tmp_path], more=settings, database=False) as cluster:
        cluster.use_default_backups()

        def pay() -> bool:
            connection = HTTPConnection(*cluster.gateways[0])
            connection.request("POST", "/pay", json.dumps({"user": USER}))
            status = connection.getresponse().status
            connection.close()
            return status == 204

        cluster.environment = release.environment
        cluster.up()
        with Voice(cluster.gateways[0]) as player:
            player.good("login", user=USER, token=KEY)
            player.good("shop.cheat")
            player.good("account.register", name="mallory", password="a long password")
            wait_for("the payment", pay)
        assert cluster.down() == 0
        cluster.environment = {}
        # The webhook now needs `verify`, and its key lasts forever, which the owner has to confirm.
        edited = PLUGIN.replace('"1.0"', '"1.0", edition=2027').replace("key=", "verify=lambda _: True, key=")
        (tmp_path / "main.py").write_text(edited)
        cluster.up()
        commands = (
            ("user", "history", USER),
            ("undo", "--user", USER, "--since", "1h", "--counter", "gold", "--yes"),
        )
        history, undo = run_commands([*cluster.command[4:], *command] for command in commands)
    assert [row["after"]["proof"] for row in history["changes"] if row["kind"] == "account-name"] == [MASK]
    assert [row["what"] for row in undo["objects"] if row["kind"] == "player"] == ["gold 1200 → 700"]
    assert {"payment", "protected"} <= {row["cause"] for row in undo["stays"]}
