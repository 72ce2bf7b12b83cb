"""The commands of the ledger, and its way through `restore` and `up --from`."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.support.cluster import PATIENT, new_cluster, wait_for
from tests.support.restored_game import BACKUPS, PLAYERS, PLUGIN, Game

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

WEBHOOK = """
@plugin.http(
    "POST", "/pay", verify=bool, on=lambda sent: sent.json()["to"], key=lambda sent: sent.json()["id"]
)
def pay(ctx, me: Player, request):
    me.gold += 100
"""


@pytest.fixture
def game() -> Iterator[Game]:
    more = f"handler_timeout_ms = 5000\n{PATIENT}"
    with new_cluster(nodes=1, groups=1, plugins=[Path("plugin")], more=more) as cluster:
        yield Game(cluster)


def test_payments_outlast_a_restore_and_a_lost_disk(game: Game) -> None:
    def pay_all() -> None:
        for player in PLAYERS:
            body = json.dumps({"to": player, "id": f"order-{player}"}).encode()
            urlopen(f"http://127.0.0.1:{game.cluster.ports[0]}/pay", body).close()

    game.code.write_text(PLUGIN + WEBHOOK)
    game.configure(BACKUPS)
    game.cluster.up()
    wait_for("a backup", lambda: game.cluster.status()["last_backup"], 60)
    game.earn(5)
    game.code.write_text(f"{PLUGIN}{WEBHOOK}# an update")
    game.run("plugin", "reload", "game")
    game.run("group", "split", "0", "--yes")
    game.earn(2)
    pay_all()
    (entry,) = game.cluster.ask("ledger", "list", "--search", "order-bob")["entries"]
    assert entry["user"] == "bob"

    preview = "restore", "--before", "update", "--dry-run"
    wait_for(
        "the payments in the archive, which plans read", lambda: "payment:/pay (6)" in game.run(*preview)
    )
    restore = "restore", "--before", "update", "--yes", "--leave-out"
    assert "one of: all, payment:/pay" in game.run(*restore, "payments", status=1)
    plan = game.run(*restore, entry["id"])
    assert "payment:/pay (5)" in plan and "the ledger begins" not in plan
    assert plan.rstrip().endswith("Payments: 5 delivered again, 0 waiting.")
    assert "not an entry's ID" in game.run("ledger", "assign", "order-bob", "--to", "bob", status=1)
    assert "dismissed" in game.run("ledger", "list", "--user", "bob")
    assert "bob has received" in game.run("ledger", "assign", entry["id"], "--to", "bob")
    assert "is applied" in game.run("ledger", "assign", entry["id"], "--to", "ann", status=1)
    assert game.earn() == 105
    wait_for("a backup", lambda: game.cluster.status()["last_backup"], 60)

    game.run("down")
    offsite = str(shutil.move(game.state / "backups.d", game.cluster.folder / "offsite"))
    game.run("reset", "--yes")
    game.cluster.environment["CS_RUNS_AS"] = "production"
    try:
        assert "payment:/pay (6)" in game.run("up", "--from", offsite, "--before", "update", "--detach")
        assert game.earn() == 105
        pay_all()
        assert game.earn() == 105
    finally:
        game.run("down")
