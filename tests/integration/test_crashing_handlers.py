"""Handlers that keep crashing their workers cost only themselves, on one node and on three."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from connserver.native.build import build_plugin
from partition.serving.culprits import HANDLER_CRASHES
from tests.support.cluster import PATIENT, Cluster, new_cluster, wait_for
from tests.support.native import compiler, folder
from tests.support.plugin_folders import plugin_folder, write_files
from tests.support.voices import Voice, login

pytestmark = pytest.mark.integration

PLAYERS = 8
PYTHON = """
import ctypes, os
from connserver import HttpRequest, Reply

@plugin.kind("player")
class Player(Object):
    gold: int = 0

@plugin.method("game.gold")
def gold(ctx: Context, me: Player) -> int:
    return me.gold

@plugin.method("game.press")
def press(ctx: Context, me: Player) -> None:
    CRASH

@plugin.internal
def pay(ctx: Context, me: Player) -> None:
    CRASH
    me.gold += 1

@plugin.method("game.later")
def later(ctx: Context, me: Player) -> None:
    ctx.timer("pay").set(pay, after_s=0.2)

@plugin.http("GET", "/page")
def page(ctx: Context, request: HttpRequest) -> str:
    CRASH
    return "OK"

def verify(request: HttpRequest) -> bool:
    if "bad" in request.target:
        CRASH
    return True

@plugin.http("GET", "/signed", verify=verify)
def signed(ctx: Context, request: HttpRequest) -> str:
    return "OK"

@plugin.background
def job() -> None:
    CRASH

@plugin.method("game.job")
def begin_job(ctx: Context, me: Player) -> Reply:
    return ctx.background(job)
"""
NATIVE = """#include "connserver.hpp"
struct Player : cs::Object {
    static constexpr const char *kind = "player";
    std::vector<std::string> bag;
    template <class F> void fields(F &field) { field("bag", bag); }
};
std::string first_item(cs::Context &, Player &me) { return me.bag[0]; }
#include <thread>
#include <unistd.h>
void arm(cs::Context &, Player &, std::string file) {
    std::thread([file] {
        while (unlink(file.c_str()) != 0) usleep(1000);
        abort();
    }).detach();
}
CONNSERVER_PLUGIN("game", "1") {
    plugin.kind<Player>();
    plugin.method("game.first", first_item);
    plugin.method("game.arm", arm, "file");
}
"""
BYSTANDER = """
import pathlib
@plugin.method("shop.wait")
def wait(ctx, me: Object, file: str):
    '''Runs until the armed thread has crashed the worker, and returns when it is repeated.'''
    marker = pathlib.Path(file + ".sent")
    if not marker.exists():
        marker.touch()
        pathlib.Path(file).touch()
        while True:
            pass
"""


def write_game(place: Path, crash: str) -> Path:
    return plugin_folder(place, "game", PYTHON.replace("CRASH", crash))


@pytest.fixture
def log_in() -> Iterator[Callable[[Cluster], list[Voice]]]:
    with ExitStack() as stack:
        yield lambda cluster: [
            stack.enter_context(login(cluster.gateways[0], f"p{number}")) for number in range(PLAYERS)
        ]


def call_at_once(players: list[Voice], method: str) -> set[object]:
    for player in players:
        player.send(method)
    return {player.reply(60).get("error") for player in players}


def alerts(cluster: Cluster) -> list[str]:
    return [row["text"] for row in cluster.status()["alerts"] if row["name"] == "plugin-quarantined"]


def get_page(cluster: Cluster, target: str = "/page") -> int:
    with closing(HTTPConnection(*cluster.gateways[0], timeout=60)) as connection:
        connection.request("GET", target)
        return connection.getresponse().status


@pytest.mark.parametrize(("nodes", "crash"), [(1, "os._exit(1)"), (3, "ctypes.string_at(0)")])
def test_a_crashing_version_is_contained_until_its_rollback(nodes: int, crash: str, log_in) -> None:
    game = write_game(folder() / f"crashing-{nodes}", "pass")
    with new_cluster(nodes=nodes, groups=1, plugins=[game], more=PATIENT) as cluster:
        cluster.up()
        write_game(game, crash)
        cluster.ask("plugin", "reload", "game")
        players = log_in(cluster)
        assert call_at_once(players, "game.press") == {"quarantined"}
        assert call_at_once(players, "game.later") == {None}
        wait_for("parked timers", lambda: cluster.cli("parked", "list").stdout.count("timer") >= PLAYERS, 60)
        assert all(get_page(cluster) >= 500 for _ in range(PLAYERS))
        wait_for("three alerts", lambda: sum("for everybody" in text for text in alerts(cluster)) == 3)
        assert cluster.crashes(0) == 3 * HANDLER_CRASHES
        assert call_at_once(players[-1:], "game.job") == {"quarantined"}
        assert get_page(cluster, "/signed?bad") >= 500
        assert get_page(cluster, "/signed") == 200
        wait_for("a cluster in full", cluster.in_full, 30)
        crashes = cluster.crashes(0)

        cluster.ask("group", "grow", "2", "--yes")
        assert cluster.down() == 0
        cluster.up()
        players = log_in(cluster)
        assert call_at_once(players, "game.press") == {"quarantined"}
        assert (cluster.crashes(0), cluster.crashes(1)) == (crashes, 0)
        wait_for(
            "an alert for each", lambda: ["groups 0, 1" in text for text in alerts(cluster)] == [True] * 5
        )

        cluster.ask("plugin", "rollback", "game")
        assert call_at_once(players, "game.press") == {None}
        assert get_page(cluster) == 200
        wait_for("the timers", lambda: all(player.good("game.gold")["result"] == 1 for player in players))
        wait_for("the end of the alerts", lambda: not alerts(cluster))


def test_the_incident_names_the_native_function(log_in) -> None:
    compiler()
    if not shutil.which("addr2line"):
        pytest.skip("needs addr2line")
    manifest = 'name = "game"\nversion = "1"\nlanguage = "c++"\nentry = "libgame.so"\n'
    game = write_files(folder() / "crashing-native", {"plugin.toml": manifest, "game.cpp": NATIVE})
    build_plugin(game, "libgame.so")
    shop = plugin_folder(folder() / "bystander", "shop", BYSTANDER)
    with new_cluster(nodes=1, groups=1, plugins=[game, shop], more=PATIENT) as cluster:
        cluster.up()
        players = log_in(cluster)
        assert call_at_once(players, "game.first") == {"quarantined"}
        assert cluster.crashes(0) == HANDLER_CRASHES
        incident = players[0].call("game.first")["incident"]
        shown = cluster.cli("logs", "--incident", incident).stdout
        assert "the native function first_item" in shown and "at game.cpp:7" in shown
        log = (cluster.log_dir / "supervisor.log").read_text()
        assert " in game.first" in log and ", line " not in log
        (released,) = cluster.ask("plugin", "unquarantine", incident)["released"]
        assert released["deaths"] == HANDLER_CRASHES

        for trigger in map(str, (shop / "first", shop / "second")):
            players[0].good("game.arm", file=trigger)
            players[1].send("shop.wait", file=trigger)
            assert "error" not in players[1].reply(60)
        assert players[0].call("game.arm", file="")["error"] == "quarantined"
