"""Searches in real workers, whose memory limit may be too low for the index."""

import pytest

from connserver.protocol.encodings import Encoding
from tests.support.cluster import new_cluster
from tests.support.plugin_folders import plugin_folder
from tests.support.voices import Voice

pytestmark = [pytest.mark.integration, pytest.mark.slow]

GAME = """
@plugin.kind("lot", search=%s, schema=%d)
class Lot(Object):
    price: int
    text: str = "x" * 128

    def cost(self, ctx):
        return self.price

@plugin.method("game.fill")
def fill(ctx, me, first: int):
    for price in range(first, first + 100):
        ctx.objects.create(Lot, price=price)

@plugin.method("game.find")
def find(ctx, me):
    return ctx.objects.search(Lot, order_by="-price", limit=2, show=Lot.cost)
"""
SMALL, LARGE = '["price"]', '["price", ("text",) * 150]'
"""The large index takes 42 kB per lot."""


def test_an_index_that_does_not_fit_stops_neither_a_worker_nor_a_repair(tmp_path):
    def call(method, **fields):
        with Voice(cluster.gateways[0], Encoding.JSON) as ann:
            ann.call("login", user="ann")
            return ann.call(method, **fields)

    def reload(code):
        plugin_folder(tmp_path, "game", code)
        return cluster.cli("plugin", "reload", "game")

    def change_limit(old, new):
        cluster.file.write_text(cluster.file.read_text().replace(f"mb = {old}", f"mb = {new}"))
        assert cluster.cli("apply", "--yes").returncode == 0

    game = plugin_folder(tmp_path, "game", GAME % (SMALL, 1))
    with new_cluster(nodes=1, groups=2, plugins=[game], more="[limits]\nworker_memory_mb = 256\n") as cluster:
        cluster.up()
        for first in range(0, 6_000, 100):
            assert call("game.fill", first=first)["status"] == 0
        assert "indexes do not fit" in reload(GAME % (LARGE, 1)).stderr
        assert call("game.find")["items"] == [5_999, 5_998]

        change_limit(256, 640)
        assert reload(GAME % (LARGE, 1)).returncode == 0
        migration = 'plugin.migrate(Lot, to=2)(lambda old: old | {"price": -old["price"]})'
        assert reload(GAME % (LARGE, 2) + migration).returncode == 0
        assert call("game.find")["items"] == [0, -1]

        change_limit(640, 256)
        assert call("game.find")["code"] == "memory_limit"
        assert cluster.crashes(0) == cluster.crashes(1) == 0
        change_limit(256, 640)
        assert call("game.find")["items"] == [0, -1]
