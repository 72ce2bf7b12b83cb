"""`cs-cluster profile` with the real py-spy and a real cluster."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.cluster import new_cluster
from tests.support.plugin_folders import plugin_folder
from tests.support.voices import login

pytestmark = pytest.mark.integration

SLOW_LINE = "threading.Event().wait(0.03)"
GAME = f"""
import threading

def lag() -> None:
    {SLOW_LINE}

@plugin.method("game.play")
def play(ctx: Context, me: Object) -> None:
    lag()
"""


def test_a_planted_slow_line_is_found(tmp_path: Path) -> None:
    source = plugin_folder(tmp_path / "my game; é", "game", GAME) / "main.py"
    number = source.read_text().splitlines().index(f"    {SLOW_LINE}") + 1
    graph = tmp_path / "graph.svg"
    with (
        new_cluster(nodes=1, groups=2, plugins=[source.parent], more="handler_timeout_ms = 10000") as cluster,
        login(cluster.up().gateways[0], "ann") as ann,
        ThreadPoolExecutor() as threads,
    ):
        profiling = threads.submit(cluster.ask, "profile", "--seconds", "2", "--output", str(graph))
        while not profiling.done():
            ann.good("game.play")
    result = profiling.result()
    line, handler = result["lines"][0], result["handlers"][0]
    assert (line["file"], line["line"], line["source"]) == (str(source), number, SLOW_LINE)
    assert (handler["function"], handler["file"]) == ("play", str(source))
    unused, used = sorted(result["groups"], key=lambda group: group["game_percent"])
    assert unused["game_percent"] == 0 < used["game_percent"]
    assert unused["idle_percent"] > 0
    assert f"lag ({source}:{number})" in graph.read_text()
