"""A PostgreSQL that may sleep while the cluster is idle."""

from __future__ import annotations

import json

import psycopg
import pytest

from connserver.client.blocking import Client
from connserver.protocol.encodings import Encoding
from tests.support.cluster import new_cluster, wait_for
from tests.support.voices import names_in_groups

pytestmark = pytest.mark.integration
GROUPS = 3
SESSIONS = (
    "SELECT count(*) = 0 FROM pg_stat_activity "
    "WHERE datname = current_database() AND application_name LIKE 'connserver%'"
)
PLAYERS = "SELECT count(*) FROM objects WHERE kind = 'cs.session'"


def test_an_idle_cluster_disconnects_and_wakes_all_groups_when_one_changes(postgres: str) -> None:
    """Otherwise `objects` would never be updated, because a round needs all groups."""
    more = f"[auth]\nallow_anonymous = true\n[storage]\ndsn = {json.dumps(postgres)}\nidle_s = 1\n"
    with (
        new_cluster(nodes=1, groups=GROUPS, plugins=[], more=more, database=False) as cluster,
        psycopg.connect(postgres, autocommit=True) as looking,
    ):

        def look(question: str) -> int:
            row = looking.execute(question).fetchone()
            assert row is not None
            return int(row[0])

        cluster.up()
        for players, user in enumerate(names_in_groups("user", "player", GROUPS)[1:], 1):
            wait_for("an idle cluster", lambda: look(SESSIONS), 60)
            assert cluster.status()["storage"]["state"] == "ok"
            with Client(*cluster.gateways[0], Encoding.JSON) as client:
                client.send({"msg": "login", "user": user})
                assert not client.reply(60)[0].failed
            wait_for(f"a complete world with {user}", lambda players=players: look(PLAYERS) == players, 60)
