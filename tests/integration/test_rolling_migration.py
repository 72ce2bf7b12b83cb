"""A plugin's schema is upgraded and downgraded on three nodes under load, with a worker crash in each phase.

Version 1 writes objects, version 2 has another schema, and a rollback returns to version 1. Each client
checks that its counter rises by one with each reply. In the end, and after `down` and `up`, all objects must
exist: unchanged ones, those written in either schema, and those written in both.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from connserver.admin.plugins.change import running_plugins
from tests.integration.crowd import Crowd
from tests.support.cluster import Cluster, new_cluster, wait_for
from tests.support.plugin_folders import plugin_folder
from tests.support.voices import Voice, login, names_in_groups

pytestmark = pytest.mark.integration

GROUPS = 2
CLIENTS = 20
COINS = 30
"""Of each user who has some: a third stays untouched, a third is touched by 2, a third by both versions."""

CODE = """
@plugin.method("tally.add")
def add(ctx: Context, me: Tally) -> dict:
    set_value(me, value_of(me) + 1)
    return {"value": value_of(me), "by": plugin.version}

@plugin.method("coins.mint")
def mint(ctx: Context, me: Tally, count: int) -> None:
    for number in range(count):
        coin = ctx.objects.create(Coin, near=me, owner=me.named, number=number)
        set_value(coin, number)

@plugin.method("coins.grow")
def grow(ctx: Context, me: Tally, residues: list[int]) -> None:
    for coin in ctx.objects.where(Coin, owner=me.named):
        if coin.number % 3 in residues:
            set_value(coin, value_of(coin) + 1)

@plugin.method("coins.show")
def show(ctx: Context, me: Tally) -> dict:
    coins = sorted(ctx.objects.where(Coin, owner=me.named), key=lambda coin: coin.number)
    return {"coins": [[coin.number, value_of(coin)] for coin in coins], "by": plugin.version}
"""
FIRST = f"""
@plugin.kind("tally")
class Tally(Object):
    value: int = 0

@plugin.kind("coin", index=["owner"])
class Coin(Object):
    owner: str
    number: int
    value: int = 0

def value_of(thing) -> int:
    return thing.value

def set_value(thing, value) -> None:
    thing.value = value
{CODE}
"""
SECOND = f"""
@plugin.kind("tally", schema=2)
class Tally(Object):
    tens: int = 0
    ones: int = 0

@plugin.kind("coin", schema=2, index=["owner"])
class Coin(Object):
    owner: str
    number: int
    tens: int = 0
    ones: int = 0

def up(fields):
    tens, ones = divmod(fields.pop("value"), 10)
    return {{**fields, "tens": tens, "ones": ones}}

def down(fields):
    return {{**fields, "value": fields.pop("tens") * 10 + fields.pop("ones")}}

for kind in (Tally, Coin):
    plugin.migrate(kind, to=2)(up)
    plugin.migrate(kind, to=1, down=True)(down)

def value_of(thing) -> int:
    return thing.tens * 10 + thing.ones

def set_value(thing, value) -> None:
    thing.tens, thing.ones = divmod(value, 10)
{CODE}
"""


@pytest.fixture
def folders(tmp_path: Path) -> tuple[Path, Path]:
    first = plugin_folder(tmp_path / "one", "tally", FIRST, version="1.0")
    return first, plugin_folder(tmp_path / "two", "tally", SECOND, version="2.0")


@pytest.fixture
def cluster(folders: tuple[Path, Path]) -> Iterator[Cluster]:
    with new_cluster(groups=GROUPS, plugins=[folders[0]]) as started:
        started.up()
        yield started
        assert started.down() == 0


def all_served(crowd: Crowd, version: str) -> None:
    """Wait until all clients get their replies from this version."""
    before = [client.value for client in crowd.clients]
    wait_for(
        f"replies to all clients from {version}",
        lambda: (
            crowd.served_by(version)
            and all(client.value > value + 8 for client, value in zip(crowd.clients, before, strict=True))
        ),
        60,
    )


def change_while_one_dies(cluster: Cluster, group: int, version: str, *command: str) -> None:
    """Change plugins while a primary's worker is killed; if the command fails, finish the change as its
    message says.
    """
    arguments = [*cluster.command, "plugin", *command]
    change = subprocess.Popen(arguments, stderr=subprocess.PIPE, text=True, env=cluster.environ())
    cluster.kill_primary(group)
    _, stderr = change.communicate(timeout=180)
    if change.returncode:
        hints = ("nothing was changed", "look before you repeat it", f" plugin {command[0]} tally")
        assert any(hint in stderr for hint in hints), stderr
        wait_for("a cluster in full", cluster.in_full, 40)
        with cluster.admin() as admin:
            rows = running_plugins(admin, range(GROUPS))
        left = [str(row.group) for row in rows if row.version != version]
        assert "nothing was changed" not in stderr or len(left) == GROUPS, stderr
        if left:
            again = cluster.cli("plugin", *command, "--groups", ",".join(left), timeout_s=180)
            assert again.returncode == 0, again.stderr


def coins(voice: Voice, version: str) -> dict[int, int]:
    answer = voice.good("coins.show")
    assert answer["by"] == version
    return dict(answer["coins"])


@pytest.mark.timeout(700)
def test_nothing_is_lost_in_a_schema_upgrade_and_downgrade(
    cluster: Cluster, folders: tuple[Path, Path]
) -> None:
    owners = names_in_groups("user", "miser", GROUPS)
    voices = [login(cluster.gateways[group], name) for group, name in enumerate(owners)]
    expected = {number: number for number in range(COINS)}

    def grow(*residues: int) -> None:
        for voice in voices:
            voice.good("coins.grow", residues=list(residues))
        for number in expected:
            expected[number] += number % 3 in residues

    with Crowd(cluster.gateways, CLIENTS) as crowd:
        for voice in voices:
            voice.good("coins.mint", count=COINS)
        cluster.kill_primary(0)
        grow(2)
        all_served(crowd, "1.0")

        wait_for("a cluster in full", cluster.in_full, 40)
        change_while_one_dies(cluster, 1, "2.0", "reload", "tally", str(folders[1]))
        grow(1, 2)
        all_served(crowd, "2.0")
        assert [coins(voice, "2.0") for voice in voices] == [expected] * GROUPS
        cluster.kill_primary(0)
        all_served(crowd, "2.0")

        wait_for("a cluster in full", cluster.in_full, 40)
        change_while_one_dies(cluster, 0, "1.0", "rollback", "tally")
        grow(2)
        all_served(crowd, "1.0")
        cluster.kill_primary(1)
        all_served(crowd, "1.0")
        assert [coins(voice, "1.0") for voice in voices] == [expected] * GROUPS
    for voice in voices:
        voice.close()

    assert cluster.down() == 0
    cluster.up()
    for group, name in enumerate(owners):
        with login(cluster.gateways[group], name) as voice:
            assert coins(voice, "1.0") == expected
    for client in crowd.clients:
        with login(cluster.gateways[0], client.name) as voice:
            assert voice.good("tally.add")["value"] == client.value + 1, client.name
