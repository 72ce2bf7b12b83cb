"""A player of the `trade` template is exported and erased; afterwards the whole database is searched."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest
from psycopg import sql

from connserver.auth.player_keys import player_of
from connserver.client import SyncClient
from connserver.client.keeping import Kept
from connserver.devtools.scaffold import Game, scaffold
from connserver.protocol.ids import format_oid, named_id
from connserver.storage.embedded import embedded_dsn
from tests.support.cluster import PATIENT, Cluster, new_cluster, wait_for

pytestmark = pytest.mark.integration

SETTINGS = f'{PATIENT}[auth]\nprovider = "plugin"\n[storage]\nhistory_days = 1\n'
PERSONAL = ("marlow@example.org", "Ann Marlow", "Mill Lane", "owes me money")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    scaffold(Game(name="game", gateway_port=9000), tmp_path / "game", "trade")
    with new_cluster(groups=2, plugins=[tmp_path / "game" / "plugin"], more=SETTINGS) as started:
        started.up()
        yield started
        assert started.down() == 0


def found_in_database(cluster: Cluster, texts: tuple[str, ...]) -> set[tuple[str, str]]:
    """The tables in which each text occurs, in any column."""
    hits = set()
    with psycopg.connect(embedded_dsn(cluster.folder / "state" / "test" / "storage")) as connection:
        for (table,) in connection.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'public'"):
            query = sql.SQL("SELECT stored::text FROM {} AS stored").format(sql.Identifier(table))
            for (row,) in connection.execute(query):  # a bytea column is in hexadecimal
                hits |= {(table, text) for text in texts if text in row or text.encode().hex() in row}
    return hits


def test_nothing_of_an_erased_player_is_left_in_the_database(cluster: Cluster, tmp_path: Path) -> None:
    address = "{}:{}".format(*cluster.gateways[0])
    ann, bob = (SyncClient(address, keep=tmp_path / name, timeout_s=30) for name in ("ann", "bob"))
    name, other = (player_of(str(Kept(tmp_path / file).login()["token"])) for file in ("ann", "bob"))
    texts = (name, *PERSONAL)
    ann.call("account.register", name="marlow@example.org", password="green teapot lid")
    ann.call("profile.set", name="Ann Marlow")
    for player, user in ((ann, name), (bob, other)):
        player.call("room.join", room="chat")
        player.call("room.join", room="match")
        assert cluster.cli("object", "call", f"user:{user}", "game.reward", '{"gold": 5}').returncode == 0
    ann.call("chat.say", room="chat", text="I live in Mill Lane")
    bob.call("chat.say", room="chat", text="Hello, everybody")
    bob.call("chat.report", name=name, because="spam")
    ann.call("chat.report", name=other, because="he owes me money")

    exported = json.loads(cluster.cli("user", "export", "Marlow@example.org").stdout)
    assert ann.call("account.export")["data"] == exported["data"]
    assert all(text in json.dumps(exported) for text in texts[:-1])
    assert "Hello, everybody" not in json.dumps(exported)
    wait_for(
        "the archive", lambda: {("objects", text) for text in texts} <= found_in_database(cluster, texts)
    )

    wait_for(
        "the start of the match", lambda: any(match["playing"] for match in cluster.archived("match")), 20
    )

    refused = cluster.cli("user", "delete", "marlow@example.org")
    assert refused.returncode == 1 and '"gold": ' in refused.stderr and "--yes" in refused.stderr
    started = cluster.cli("user", "delete", "marlow@example.org", "--yes", "--wait", "0")
    assert "continues in the cluster" in started.stderr
    with cluster.admin() as admin:
        home = admin.groups.of(named_id("user", name))
    cluster.kill_primary(home)
    wait_for("the failover", lambda: cluster.crashes(home) and cluster.primary(home), 30)
    wait_for(
        "the end of the erasure", lambda: "add --force" in cluster.cli("user", "delete", name).stderr, 60
    )
    mistaken = cluster.cli("user", "delete", "nobody", "--force", "--yes")
    assert "may be nothing" in mistaken.stdout and "is erased" not in mistaken.stdout
    bob.call("room.leave", room="match")
    bob.call("logout")
    ann.close()
    bob.close()

    with suppress(AssertionError):  # the assertion below says what is left
        wait_for("the archive", lambda: not found_in_database(cluster, texts), 20)
    assert not found_in_database(cluster, texts)
    assert ("objects", "Hello, everybody") in found_in_database(cluster, ("Hello, everybody",))
    history = cluster.ask("object", "history", format_oid(named_id("user", other)))
    assert "game.reward" in json.dumps(history)
