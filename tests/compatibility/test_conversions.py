"""A plugin version keeps the conversions and constraints of the release that stored it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import msgpack
import pytest

from connserver.client import SyncClient
from connserver.cluster.feature_levels import KNOWN, stored_feature_level
from connserver.cluster.messages import Image
from connserver.config import load_cluster
from connserver.errors import ClientError
from connserver.testing import TestWorld
from gossip.placement.node_folder import NodeFolder
from partition.kernel.system_objects import SystemObjects
from partition.kernel.turn import TurnBuilder
from partition.objects.store import Store
from partition.versions.version_manager import new_version_manager
from tests.compatibility.releases import Release, output_of, run_python
from tests.support.cluster import Cluster, configuration, new_cluster
from tests.support.forked import start_command

GAME = """
from dataclasses import dataclass
from typing import Annotated, Any, TypedDict
from msgspec import Meta
from connserver import Bounds, Object, Plugin, RoomObject, method

plugin = Plugin("game", "1")

class Order(TypedDict):
    count: Annotated[int, Meta(le=5), Bounds(max=10)]
    at: tuple[int, int] | None

@plugin.kind("player")
class Player(Object):
    hp: Annotated[int, Meta(ge=0)] = 10

@plugin.method("game.key")
def key(ctx, me: Player, at: tuple[int, int]):
    return str(at)

@plugin.method("game.hit")
def hit(ctx, me: Player):
    me.hp -= 15
    return me.hp < 0

@plugin.method("game.order")
def order(ctx, me: Player, orders: list[Order]):
    return str(orders[0]["at"])

@plugin.background
def think(seen: set[int]):
    return str(seen)

@plugin.internal
def thought(ctx, me: Player, result):
    return result.value

@plugin.method("game.think")
def start(ctx, me: Player):
    return ctx.background(think, seen=[1], then=thought)
"""
ROOM = """
@plugin.room("table")
class Table(RoomObject):
    @method("table.move")
    def move(self, ctx, member, to: tuple[int, int]):
        pass
"""
DATACLASS = """
@dataclass
class Item:
    name: str

@plugin.method("game.take")
def take(ctx, me: Player, item: Item):
    pass
"""
PARTS = """
from connserver.parts import Part, Product, Purchases, part
from connserver.testing import FakeStore

class Garden(Part):
    @part.method("dig")
    def dig(self, ctx, me: Player, at: tuple[int, int]):
        pass

Garden(plugin, "garden")

def give(ctx, me: Player, purchase):
    pass

stores = [FakeStore("google")]
Purchases(plugin, "shop", stores=stores, catalog={"gems": Product()}, deliver=give, on_refund=give)
"""
STORE_PLUGINS = """
import msgpack
from pathlib import Path
from connserver.config import load_cluster
from connserver.testing import TestWorld
from partition.versions.version_manager import new_version_manager

group = TestWorld([], 1)._cluster.groups[0]
versions = new_version_manager(load_cluster(Path("cluster.toml")), Path("old").absolute(), 0)
versions.load_from(group.store)
versions.store_plugin_set(group.store, group.system_objects)
Path("objects").write_bytes(msgpack.packb([(i.oid, i.kind, i.schema, i.data) for i in group.store.images()]))
"""
EARLIER = ["[2, 1]", True, "[3, 4]", "bad_argument", "[1]"]
CURRENT = ["(2, 1)", "plugin_error", "bad_argument", "bad_argument", "{1}"]
CHANGES = ("game.key receives a tuple", "constraints of `hp`", "constraints of `orders`", "in `seen`")


def write_game(folder: Path, source: str = GAME) -> Path:
    folder.mkdir(exist_ok=True)
    (folder / "plugin.toml").write_text(
        'name = "game"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
    )
    (folder / "main.py").write_text(source)
    return folder


def play(cluster: Cluster) -> list[Any]:
    def call(name: str, **arguments: Any) -> Any:
        try:
            return client.call(name, **arguments)["result"]
        except ClientError as error:
            return error.error

    with closing(SyncClient("{}:{}".format(*cluster.gateways[0]), user="ann", timeout_s=60)) as client:
        orders = (call("game.order", orders=[{"count": count, "at": [3, 4]}]) for count in (7, 11))
        return [call("game.key", at=[2, 1]), call("game.hit"), *orders, call("game.think")]


def printed(cluster: Cluster, *words: str) -> str:
    done = cluster.cli(*words)
    return done.stdout + done.stderr


@contextmanager
def stopped_cluster(release: Release, game: Path, results: list[Any]) -> Iterator[Cluster]:
    with new_cluster(nodes=1, groups=1, plugins=[game], database=False) as cluster:
        cluster.environment = release.environment
        assert play(cluster.up()) == results
        cluster.down()
        cluster.environment = {}
        yield cluster


@pytest.mark.integration
@pytest.mark.parametrize("release", ["0.5.0"], indirect=True)
def test_an_earlier_version_keeps_its_conversions_until_it_is_edited(
    release: Release, tmp_path: Path
) -> None:
    game, backup = write_game(tmp_path / "game"), str(tmp_path / "backup")
    with stopped_cluster(release, game, EARLIER) as cluster:
        assert all(map(printed(cluster, "check").count, CHANGES))
        assert play(cluster.up()) == EARLIER
        assert "upgrade --finish" in cluster.errors() and "the only way back" in cluster.errors()
        assert "upgrade --finish" in printed(cluster, "check", "--production")
        cluster.ask("upgrade", "--finish")
        assert "upgrade --finish" not in printed(cluster, "check", "--production")
        cluster.down()
        assert play(cluster.up()) == EARLIER
        assert all(map(printed(cluster, "check").count, CHANGES))
        cluster.ask("plugin", "reload", "game", str(write_game(tmp_path / "moved")))
        assert play(cluster) == EARLIER

        write_game(game, GAME + ROOM)
        warnings = printed(cluster, "plugin", "reload", "--dry-run", "game", str(game))
        assert all(map(warnings.count, CHANGES)) and "table.move" not in warnings, warnings
        cluster.ask("plugin", "reload", "game", str(game))
        assert play(cluster) == CURRENT
        assert "0.6.0" not in printed(cluster, "check")
        cluster.down()
        cluster.ask("backup", backup)
    with new_cluster(nodes=1, groups=2, plugins=[game], database=False) as restored:
        assert play(restored.up("--from", backup)) == CURRENT
        restored.ask("plugin", "rollback", "game")
        assert play(restored) == EARLIER


@pytest.mark.integration
@pytest.mark.parametrize(
    ("release", "results"), [("0.5.0", EARLIER), ("0.6.0", CURRENT)], indirect=["release"]
)
def test_dev_finishes_the_upgrade_and_changes_no_result(
    release: Release, results: list[Any], tmp_path: Path
) -> None:
    with stopped_cluster(release, write_game(tmp_path / "game"), results) as cluster:
        with (tmp_path / "errors").open("w") as errors:
            cluster.process = start_command(
                [*cluster.words, "dev", "--json"], cluster.environ(), errors.fileno()
            )
        assert cluster.process.stdout.readline()
        assert stored_feature_level([cluster.folder / "state" / "test" / "n1"]) == KNOWN
        cluster.down()
        assert play(cluster.up()) == results


@pytest.mark.parametrize(
    ("release", "more", "level", "is_legacy"),
    [
        pytest.param("0.5.0", "", 7, True, id="by its level"),
        pytest.param("0.5.0", PARTS, 7, True, id="despite the new types of built-in parts"),
        pytest.param("0.5.0", ROOM, KNOWN, True, id="a backup, by its missing retentions"),
        pytest.param("0.6.0", "", 8, False, id="finished"),
        pytest.param("0.6.0", ROOM, 7, False, id="unfinished, by its retentions"),
        pytest.param("0.6.0", DATACLASS, 7, False, id="unfinished, by its types"),
    ],
    indirect=["release"],
)
def test_the_storing_release_is_recognized(
    release: Release, more: str, level: int, is_legacy: bool, tmp_path: Path
) -> None:
    file = tmp_path / "cluster.toml"
    file.write_text(configuration([9000], groups=1, plugins=[write_game(tmp_path / "game", GAME + more)]))
    output_of(run_python("-P", "-c", STORE_PLUGINS, environment=release.environment, folder=tmp_path))
    store = Store()
    store.load(Image(*row) for row in msgpack.unpackb((tmp_path / "objects").read_bytes()))
    for active in (level, KNOWN):
        with closing(NodeFolder(tmp_path)) as node:
            node.keep_level(active)
            node.starting_level()
        versions = new_version_manager(load_cluster(file), tmp_path, 0)
        versions.load_from(store)
        versions.store_plugin_set(store, SystemObjects(store, TurnBuilder()))
        for method in versions.current.table.client_methods():
            assert method.signature.is_legacy == (is_legacy and not method.name.startswith("shop."))


@pytest.mark.parametrize(
    ("annotation", "expected"),
    [
        ("list[int]", "[2, 1]"),
        ("list[int] | None", "[2, 1]"),
        ("list[int | tuple[int, int]]", "[2, 1]"),
        ("tuple[int, ...]", "(2, 1)"),
        ("Any", "(2, 1)"),
    ],
)
def test_a_tuple_that_is_assigned_to_a_list_field_is_a_list(
    annotation: str, expected: str, tmp_path: Path
) -> None:
    source = GAME.replace("= 10\n", f"= 10\n    at: {annotation} = []\n")
    source = source.replace("return str(at)", "me.at = at\n    return str(me.at)")
    world = TestWorld([write_game(tmp_path / "game", source)])
    assert world.login("ann").call("game.key", at=[2, 1])["result"] == expected
