"""`ConnServerPeer`: Godot's high-level multiplayer through the part `Relay`."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from tests.clients.gems import addresses
from tests.clients.godot import engine, native
from tests.support.cluster import Cluster, new_cluster, wait_for
from tests.support.commits import ROOT

pytestmark = pytest.mark.integration

FILES = engine.project(engine.LIBRARY, engine.HERE)
GAME = FILES | {"driver.gd": FILES["relay_game.gd"]}
WAIT_S = 180


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with new_cluster(groups=1, plugins=[ROOT / "scripts/bench/relay_game"]) as made:
        yield made.up()


def wait_for_line(printed: list[str], line: str) -> None:
    def errors() -> list[str]:
        return [text for text in printed if "ERROR" in text or "FAILED" in text]

    try:
        wait_for(f"the game to print {line!r}", lambda: line in printed or errors(), WAIT_S)
    finally:
        print(*printed, sep="\n")
    assert not errors()


def test_streams_on_a_simulated_line() -> None:
    with native.started(FILES, "--script", "relay_streams.gd") as godot:
        output = godot.communicate()[0]
    assert "ERROR" not in output, output
    assert json.loads(output.splitlines()[-1]) == {
        "failing_seeds": [],
        "small_packets": [10, 1, 2, 3],
        "behind_a_large_packet": [2, 3, 100_000, 1],
        "behind_spawns": [100, 100],
        "size_limit": [[2, False], [0, True]],
        "copies_on_a_slow_line": 1,
        "after_an_outage": [1],
        "full_backlog": [True, False, False],
        "malformed": [True] * 4,
    }


def test_a_host_without_a_server() -> None:
    with native.started(engine.with_class_list(FILES), "--script", "relay_host.gd") as godot:
        output = godot.communicate()[0]
    assert "ERROR" not in output, output
    assert '{"alone":["","unreachable"],"departed":["ann"]}' in output, output
    assert output.count("until you assign it") == 1


@pytest.mark.browser
def test_a_game_in_the_web_build(cluster: Cluster) -> None:
    with engine.running(GAME, *addresses(cluster)) as printed:
        wait_for_line(printed, "counting")
        wait_for_line(printed, "done")


def test_a_game_continues_through_a_killed_node(cluster: Cluster) -> None:
    primary = cluster.primary(0)
    with native.running(GAME, *addresses(cluster)) as printed:
        wait_for_line(printed, "counting")
        cluster.kill_node(primary)
        wait_for_line(printed, "done")
