"""Listing, reading, extracting and checking the moments that a real cluster has saved."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.client import SyncClient
from tests.support.cluster import PATIENT, new_cluster, wait_for

pytestmark = pytest.mark.integration

MANIFEST = 'name = "game"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
PLUGIN = """
from connserver import Object, Plugin, sensitive

plugin = Plugin("game", "1")

@plugin.kind("player", user=True)
class Player(Object):
    gold: int = 0
    email: str = sensitive("")
    phone: str = ""

@plugin.method("game.earn")
def earn(ctx, me: Player, gold: int):
    me.gold += gold
    me.email = "ann@example.com"
    me.phone = "555"
"""


def test_the_moment_before_a_bad_update_can_be_read(tmp_path):
    plugin = tmp_path / "game"
    plugin.mkdir()
    (plugin / "plugin.toml").write_text(MANIFEST)
    (plugin / "main.py").write_text(PLUGIN)
    with new_cluster(
        nodes=1, groups=2, plugins=[plugin], more=f"{PATIENT}\n[backup]\nevery_hours = 24\n"
    ) as cluster:
        cluster.up()
        wait_for("the backup", lambda: (cluster.status()["backups"] or {}).get("local_age_s"))
        with SyncClient("{}:{}".format(*cluster.gateways[0]), user="ann") as ann:
            ann.call("game.earn", gold=500)
            (plugin / "main.py").write_text(PLUGIN.replace("+=", "=").replace('= ""', '= sensitive("")'))
            cluster.ask("plugin", "reload", "game")
            ann.call("game.earn", gold=1)

        listed = cluster.ask("backup", "list")
        (mark,) = listed["marks"]
        (user,) = cluster.ask("user", "show", "ann", "--before", "update")["objects"]
        assert user["fields"] == {"gold": 500, "email": "(hidden)", "phone": "(hidden)"}
        assert cluster.ask("object", "show", "user:ann")["fields"]["gold"] == 1

        assert cluster.down() == 0
        backups = listed["location"]
        user = cluster.ask("object", "show", "player:ann", "--from", backups, "--before", mark["name"])
        assert user["fields"] == {"gold": 500, "email": "(hidden)", "phone": "555"}
        cluster.ask(
            "--cluster", str(tmp_path / "copy/cluster.toml"), "backup", "extract", backups, "--before=reload"
        )
        assert [file.read_text() for file in (tmp_path / "copy").rglob("main.py")] == [PLUGIN]

        assert cluster.ask("backup", "check")["newest"]["objects"] == {"player": 1}
        step = max(Path(backups).glob("*/*.step"))
        step.write_bytes(step.read_bytes()[:-5])
        check = cluster.cli("backup", "check", backups)
        assert check.returncode == 1
        assert step.name in check.stdout
