"""Game-wide state on real processes."""

from __future__ import annotations

import os
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest

from connserver.client import SyncClient
from tests.support.cluster import PATIENT, new_cluster, wait_for
from tests.support.console_page import Page
from tests.support.plugin_folders import plugin_folder
from tests.support.states import SHOP
from tests.support.voices import names_in_groups

pytestmark = pytest.mark.integration


def test_edits_reach_all_handlers_and_clients(tmp_path: Path) -> None:
    def expect(**fields: int) -> None:
        wait_for(str(fields), lambda: all(client.game_state("live") == fields for client in clients), 60)
        assert {client.call("shop.price")["result"] for client in clients} == {fields["price"]}

    def put(price: int, **others: int) -> None:
        cluster.ask("object", "put", "live:live", f'{{"price": {price}}}')
        expect(price=price, **others)

    game = plugin_folder(tmp_path, "game", SHOP)
    with new_cluster(nodes=1, groups=2, plugins=[game], more=PATIENT) as cluster, ExitStack() as stack:
        address = "{}:{}".format(*cluster.up().gateways[0])
        clients = [
            stack.enter_context(SyncClient(address, user=name)) for name in names_in_groups("user", "p", 4)
        ]
        expect(price=1)
        page = Page(cluster)
        (state,) = page.call("kind.list")["states"]
        page.call(
            "object.put", oid=page.call("object.get", oid=state)["oid"], kind="live", fields={"price": 2}
        )
        expect(price=2)
        for group in (0, 1):
            cluster.kill_primary(group)
            expect(price=2 + group)
            put(3 + group)
        cluster.ask("group", "split", "1", "--yes")
        put(5)
        gateway = next(row for row in cluster.status()["processes"] if row["role"] == "gateway")
        os.kill(gateway["pid"], signal.SIGKILL)
        put(6)
        plugin_folder(tmp_path, "game", SHOP.replace("= 3", "= shared(3)"), "1.1")
        cluster.ask("plugin", "reload", "game", "--allow-harm")
        put(7, cost=3)
        cluster.ask("plugin", "rollback", "game")
        expect(price=7)
