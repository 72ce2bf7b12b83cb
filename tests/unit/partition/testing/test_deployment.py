"""`TestWorld` loses globals like a cluster, and works with the classes that a game's tests import."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from connserver.testing import Client, TestWorld
from tests.support.plugin_folders import plugin_folder, write_files

COUNTER = """
    import asyncio
    CALLS = []
    @plugin.kind("player")
    class Player(Object):
        calls: int = 0
    @plugin.method("game.count")
    def count(ctx, me: Player):
        me.calls += 1
        CALLS.append(me.named)
        return CALLS.count(me.named)
    @plugin.background
    def wait():
        coroutine = asyncio.sleep(0, "done")
        try:
            return asyncio.run(coroutine)
        finally:
            coroutine.close()
    @plugin.method("game.wait")
    def start(ctx, me, in_job: bool):
        return ctx.background(wait) if in_job else wait()
"""


def count(client: Client) -> object:
    return client.call("game.count")["result"]


def test_only_new_workers_lose_their_globals(tmp_path: Path) -> None:
    world = TestWorld([plugin_folder(tmp_path, "game", COUNTER)])
    ann = world.login("ann")
    bob = world.login("bob", apart_from=ann)
    (tmp_path / "main.py").write_text("this edit is not deployed")
    assert count(bob) == 1
    world.crash_after("game.count")
    assert [count(ann), count(ann), count(ann), count(bob)] == [1, 1, 2, 2]
    world.restart(1)
    assert [count(ann), count(bob)] == [1, 1]
    counts: list[object] = []
    assert list(world.steps_of(lambda: counts.append(count(ann))))
    assert set(counts) == {1}
    world.check()


def test_only_jobs_can_run_an_event_loop(tmp_path: Path) -> None:
    world = TestWorld([plugin_folder(tmp_path, "game", COUNTER)])
    ann = world.login("ann")
    assert ann.call("game.wait", in_job=True)["result"] == "done"
    assert ann.call("game.wait", in_job=False)["error"] == "plugin_error"
    assert "cannot be called from a running event loop" in "".join(world.incidents.values())


SHOP = """
    import items
    from plugin.items import Item, Slot, Spot
    SOLD = []
    @plugin.kind("player")
    class Player(Object):
        slots: list[Slot] = []
        spots: dict[Item, Spot] = {}
        seen: set[Item] = set()
    @plugin.method("game.buy")
    def buy(ctx, me: Player, item: Item):
        SOLD.append(item)
        me.slots.append(Slot(item, items.PRICES[item]))
        me.spots[item] = Spot(1, item)
        me.seen.add(item)
"""
ITEMS = """
    import dataclasses, enum, typing
    Item = enum.Enum("Item", {"AXE": "axe"})
    PRICES = {Item.AXE: 5}
    @dataclasses.dataclass(frozen=True)
    class Slot:
        item: Item
        price: int
    class Spot(typing.NamedTuple):
        x: int
        item: Item
"""
GAME_TEST = """
    from unittest.mock import patch
    from plugin.main import Player
    from plugin.items import Item, Slot, Spot
    from connserver.testing import TestWorld

    def test_classes_and_patches():
        world = TestWorld(["plugin"])
        ann = world.login("ann")
        with patch("plugin.items.PRICES", {Item.AXE: 1}):
            ann.call("game.buy", item=Item.AXE)
            world.restart(1)
            ann.call("game.buy", item=Item.AXE)
        ann.call("game.buy", item=Item.AXE)
        world.check()
        slots = [Slot(Item.AXE, price) for price in (1, 1, 5)]
        fields = {"slots": slots, "spots": {Item.AXE: Spot(1, Item.AXE)}, "seen": {Item.AXE}}
        assert world.all(Player) == {ann.oid: fields}
        world.put(ann, slots=slots[:1])
        assert world.fields(ann)["slots"] == slots[:1]
"""


def test_a_games_test_imports_and_patches_its_plugin(tmp_path: Path) -> None:
    plugin_folder(tmp_path / "plugin", "game", SHOP)
    write_files(tmp_path, {"plugin/items.py": ITEMS, "tests/test_game.py": GAME_TEST, "pytest.ini": ""})
    command = [sys.executable, "-m", "connserver.cli", "test", "-q"]
    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert process.returncode == 0, process.stdout + process.stderr


def test_fields_compare_equal_across_a_restart(tmp_path: Path) -> None:
    world = TestWorld([write_files(plugin_folder(tmp_path, "bazaar", SHOP), {"items.py": ITEMS})])
    ann = world.login("ann")
    ann.call("game.buy", item="axe")
    before = world.fields(ann)
    world.restart(1)
    assert before["slots"] and world.fields(ann) == before
